//! Makes one call of a caller who enters its queue again after a takeover, with the first ID and the whole wait. Pure.
//!
//! Asterisk lets nobody set the time of an entry, nor the ID of most channels. So the new active first writes a line `PBXHA_WAITING`
//! for each such caller (`pbx-call-state`, `snapshot.rs`).

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

/// A caller who is not back by then has hung up.
const RETURN_SECONDS: i64 = 60;
/// Not every call gets a last line, as after a transfer.
const MAX_CALLS: usize = 1024;
/// The fields of a line before its data: time, call, queue, agent and event.
const HEAD: usize = 5;

/// The calls that a takeover has interrupted, the oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueCalls(Vec<Call>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Call {
    queue: String,
    first_id: String,
    caller: String,
    entered_at: i64,
    /// The time of its second entry, and until then that of the takeover.
    resumed_at: i64,
    /// Its ID since that entry.
    id: Option<String>,
}

impl QueueCalls {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A line of `queue_log` as a report should see it; `None` if it should not.
    pub fn correct<'a>(&mut self, line: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let text = str::from_utf8(line).unwrap_or_default();
        let fields: Vec<_> = text.trim_end_matches('\n').split('|').collect();
        let [time, id, queue, _, event, ref data @ ..] = fields[..] else {
            return Some(line.into());
        };
        let time: i64 = time.parse().unwrap_or_default();
        self.0
            .retain(|it| it.id.is_some() || time.saturating_sub(it.resumed_at) < RETURN_SECONDS);
        match (event, data) {
            // The IDs of another Asterisk process, which has whole waits in the lines that the sidecar writes.
            ("QUEUESTART", _) => self.0.clear(),
            ("PBXHA_WAITING", [first_id, entered_at, caller, ..]) => {
                self.0.drain(..self.0.len().saturating_sub(MAX_CALLS));
                self.0.push(Call {
                    queue: queue.into(),
                    first_id: (*first_id).into(),
                    caller: (*caller).into(),
                    entered_at: entered_at.parse().unwrap_or(time),
                    resumed_at: time,
                    id: None,
                });
                return None;
            }
            ("ENTERQUEUE", [_, caller, ..]) => {
                if let Some(call) = self.waiting(queue, id, caller) {
                    (call.id, call.resumed_at) = (Some(id.into()), time);
                    return None;
                }
            }
            _ => return Some(self.continued(&fields).map_or(line.into(), Into::into)),
        }
        Some(line.into())
    }

    /// The caller with this ID, or else the first with this number.
    fn waiting(&mut self, queue: &str, id: &str, caller: &str) -> Option<&mut Call> {
        let has_id = |it: &Call| id.split("-pbxha").next() == it.first_id.split("-pbxha").next();
        let away = self.0.iter_mut();
        let away = away.filter(|it| it.id.is_none() && it.queue.eq_ignore_ascii_case(queue));
        away.filter(|it| has_id(it) || it.caller == caller)
            .min_by_key(|it| !has_id(it))
    }

    /// The corrected line, if it is of a call that has entered again.
    fn continued(&mut self, fields: &[&str]) -> Option<Vec<u8>> {
        let is_own = |it: &Call| it.id.as_ref().unwrap_or(&it.first_id) == fields[1];
        let at = self.0.iter().position(is_own)?;
        let (place, is_last) = match fields[HEAD - 1] {
            "CONNECT" => (Some(HEAD), false),
            "COMPLETEAGENT" | "COMPLETECALLER" => (Some(HEAD), true),
            "ABANDON" | "EXITEMPTY" | "EXITWITHTIMEOUT" | "WITHDRAW" => (Some(HEAD + 2), true),
            "EXITWITHKEY" => (Some(HEAD + 3), true),
            "ATTENDEDTRANSFER" | "BLINDTRANSFER" => (Some(fields.len() - 3), true),
            _ => (None, false),
        };
        let call = if is_last {
            self.0.remove(at)
        } else {
            self.0[at].clone()
        };
        call.id.as_ref()?;
        let mut fields: Vec<String> = fields.iter().map(|it| (*it).into()).collect();
        fields[1] = call.first_id;
        if let Some(field) = place.and_then(|it| fields.get_mut(it))
            && let Ok(wait) = field.parse::<i64>()
        {
            let before = call.resumed_at.saturating_sub(call.entered_at).max(0);
            *field = wait.saturating_add(before).to_string();
        }
        Some((fields.join("|") + "\n").into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn corrected(log: &str) -> String {
        let mut calls = QueueCalls::default();
        let lines = log.split_inclusive('\n');
        let lines: Vec<_> = lines
            .filter_map(|it| calls.correct(it.as_bytes()))
            .collect();
        assert!(calls.is_empty(), "{calls:?}");
        String::from_utf8(lines.concat()).unwrap()
    }

    #[test]
    fn a_caller_keeps_its_id_and_its_wait() {
        let log = "120|NONE|desk|NONE|PBXHA_WAITING|1.1|100|\n120|NONE|desk|NONE|PBXHA_WAITING|1.2|110|\n\
                   121|1.2|Desk|NONE|ENTERQUEUE|||1\n122|9.1|desk|NONE|ENTERQUEUE|||2\n123|9.2|desk|NONE|ENTERQUEUE|||3\n\
                   125|9.1|desk|Ann|CONNECT|3|9.3|1\n126|1.2|desk|NONE|EXITWITHKEY|1|1|1|5\n135|9.1|desk|Ann|COMPLETEAGENT|3|10|2\n";
        let expected = "123|9.2|desk|NONE|ENTERQUEUE|||3\n125|1.1|desk|Ann|CONNECT|25|9.3|1\n\
                        126|1.2|desk|NONE|EXITWITHKEY|1|1|1|16\n135|1.1|desk|Ann|COMPLETEAGENT|25|10|2\n";
        assert_eq!(corrected(log), expected);
    }

    #[test]
    fn a_caller_who_does_not_come_back_hides_no_later_call() {
        let waiting = "120|NONE|desk|NONE|PBXHA_WAITING|1.1|100|555\n";
        for rest in [
            "125|1.1|desk|NONE|ABANDON|1|1|25\n130|9.1|desk|NONE|ENTERQUEUE||555|1\n",
            "190|9.1|desk|NONE|ENTERQUEUE||555|1\n",
        ] {
            assert_eq!(corrected(&format!("{waiting}{rest}")), rest);
        }
    }
}
