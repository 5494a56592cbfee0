//! Makes the Local channels of a [chain](pbx_call_state::chain) again. Each gets its state from lists, and dials its neighbour as a phone's channel would.

use pbx_call_state::snapshot::ChannelSnapshot;
use pbx_syntax::arguments::escape;

use super::assignments::Assignments;
use super::{Builder, PUSH_HANDLER, extension_of, snapshot_at};
use crate::dialplan::{self, CONTEXT, LOCAL_CONTEXT, LOCAL_LIST, LOCAL_START};

impl Builder<'_> {
    /// For a call that begins with a Local channel: returns what Originate dials. The `;2` answers once the first phone has.
    pub(super) fn originate_local_channel(&mut self) -> String {
        let list = self.add_own_lists();
        self.variables.set("PBXHA_LIST", list);
        self.add_second_half("", self.place)
    }

    /// Has this channel dial the Local channel at that place, which gets `state`. The timeout is that of the phone behind it.
    pub(super) fn dial_local_channel(
        &mut self,
        place: usize,
        mut state: Assignments,
        options: &str,
    ) {
        // Dial would take it for the result of the sidecar's subroutine.
        state.set("GOSUB_RESULT", "");
        let list = self.add_half(place, state, dialplan::LOCAL_RESTORED);
        let dial_string = self.add_second_half("_", place);
        let data = format!(
            "{dial_string},,IiU({LOCAL_CONTEXT}^{list}){}",
            escape(options)
        );
        self.variables.set("PBXHA_DATA", data);
    }

    /// Adds the other half of the Local channel at that place, and all that this one dials. Returns the pair's dial string.
    fn add_second_half(&mut self, inheritance: &str, first_half: usize) -> String {
        let place = if first_half % 2 == 1 {
            first_half + 1
        } else {
            first_half - 1
        };
        let mut half = Builder::new(self.redial, self.circumstances, place, self.lists);
        half.inherited = Some(&self.variables);
        let list = half.add_own_lists();
        let pair = [first_half, place].map(|it| snapshot_at(self.redial, it));
        let extension = Some(extension_of(pair[1])).filter(|it| !it.contains(','));
        let start = format!(
            "{CONTEXT},{},{}",
            extension.unwrap_or("s"),
            dialplan::ASSIGN
        );
        self.variables
            .set(&format!("{inheritance}{LOCAL_LIST}"), list);
        self.variables
            .set(&format!("{inheritance}{LOCAL_START}"), start);
        dial_string(pair)
    }

    /// For a half that runs the dialplan. Returns the name of its first list.
    fn add_own_lists(&mut self) -> String {
        let restored = if self.neighbour().is_some() {
            dialplan::LOCAL_RESTORED
        } else {
            dialplan::ANSWER_LOCAL
        };
        let then = self.add_run(restored);
        if let Some(inherited) = self.inherited {
            super::correct_inheritance(inherited, &mut self.variables);
        }
        let state = std::mem::take(&mut self.variables);
        let list = self.add_half(self.place, state, then);
        self.add_frames(restored);
        list
    }

    /// Adds the lists of the half at that place. If the call ends before the half has read them, the originated channel runs its hangup handlers.
    fn add_half(&mut self, place: usize, mut state: Assignments, then: u32) -> String {
        if state.has(PUSH_HANDLER) {
            let mark = format!("PBXHA_MADE_{}", self.circumstances.channels[place].seed);
            let (list, unmade) = (self.lists.next_name(), dialplan::UNMADE_LOCAL);
            self.lists
                .handlers
                .push(format!("{CONTEXT},s,{unmade}({mark},{list})"));
            state
                .0
                .insert(0, (format!("MASTER_CHANNEL({mark})"), "1".into()));
        }
        self.lists.add("", &state, then)
    }
}

/// The name keeps the number, by which reports know an agent. A recording keeps Asterisk from taking a pair out, but begins only after the pair is made.
fn dial_string(pair: [&ChannelSnapshot; 2]) -> String {
    let extension = pair[0].channel.split('@').next().unwrap_or_default();
    let number: String = extension
        .chars()
        .filter(char::is_ascii_digit)
        .take(32)
        .collect();
    let number = if number.is_empty() { "0" } else { &number };
    let may_optimize =
        pair.iter().any(|it| it.may_optimize) && pair.iter().all(|it| it.recordings.is_empty());
    format!(
        "Local/{number}@{LOCAL_CONTEXT}{}",
        if may_optimize { "" } else { "/n" }
    )
}
