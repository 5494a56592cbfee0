//! Programs of ARI requests that are drawn from seeds. Each runs with a failover in its middle and without, and has to get the same responses and events.
//!
//! `PBX_SEED=7` runs that seed instead of a test's own, and `PBX_SEED=7-20` those.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::{Value, json};

use super::{Client, Program, subject};

/// Programs that share a failover, each with an application of its own.
pub const BATCH_SIZE: usize = 20;
/// For the phone `100`, whose extension enters the application of that name, and enters it again after a `continue`.
pub const DIALPLAN: &str = "[generated]\nexten => _appX.,1,Stasis(${EXTEN},first)\n same => n(again),Stasis(${EXTEN},again)\n same => n,Goto(again)\n";
const STEPS: usize = 24;
/// For events that no step waits for.
const SETTLE_TIME: Duration = Duration::from_millis(500);

/// A request, and the type and subject of the event that completes it.
#[derive(Clone, Debug)]
struct Step(String, Option<(&'static str, String)>);

/// A channel or a bridge.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Debug, Default)]
struct Thing {
    /// `channels/ID` or `bridges/ID`.
    path: String,
    id: String,
    is_phone: bool,
    is_snoop: bool,
    has_dialplan: bool,
    is_holding: bool,
    bridge: Option<String>,
    /// The first is playing.
    playbacks: Vec<String>,
    recording: Option<String>,
    /// A snoop channel ends with the one that it listens to.
    is_snooped: bool,
}

impl Thing {
    fn is_bridge(&self) -> bool {
        self.path.starts_with("bridges")
    }

    /// Asterisk runs a channel's requests one after the other.
    fn is_free(&self) -> bool {
        self.playbacks.is_empty() && self.recording.is_none()
    }
}

struct Generator {
    random: fastrand::Rng,
    application: String,
    things: Vec<Thing>,
    steps: Vec<Step>,
    count: usize,
}

/// The names of a batch's applications.
pub fn applications() -> Vec<String> {
    (0..BATCH_SIZE).map(|at| format!("app{at:02}")).collect()
}

impl Generator {
    /// No ID begins with another, which Asterisk would refuse.
    fn id(&mut self, kind: &str) -> String {
        self.count += 1;
        format!("{}-{kind}{:02}", self.application, self.count)
    }

    fn pick(&mut self, is_fit: impl Fn(&Thing) -> bool) -> Option<usize> {
        let fit = (0..self.things.len()).filter(|at| is_fit(&self.things[*at]));
        self.random.choice(fit.collect::<Vec<_>>())
    }

    fn one_of(&mut self, texts: &[&'static str]) -> &'static str {
        texts[self.random.usize(..texts.len())]
    }

    fn push(&mut self, request: String, event: Option<(&'static str, &str)>) {
        self.steps
            .push(Step(request, event.map(|(kind, id)| (kind, id.into()))));
    }

    fn members(&self, bridge: &str) -> usize {
        self.things
            .iter()
            .filter(|it| it.bridge.as_deref() == Some(bridge))
            .count()
    }

    fn make_channel(&mut self) {
        let (id, application) = (self.id("channel"), self.application.clone());
        let snooped = self.pick(|it| it.is_phone && it.is_free());
        let mut thing = Thing {
            path: format!("channels/{id}"),
            id: id.clone(),
            ..Thing::default()
        };
        let request = match (self.random.u8(..6), snooped) {
            (0, _) => format!(
                "channels/externalMedia?channelId={id}&app={application}&external_host=BOT&format=ulaw"
            ),
            (1, Some(at)) => {
                (thing.is_snoop, self.things[at].is_snooped) = (true, true);
                format!(
                    "{}/snoop/{id}?app={application}&spy=both",
                    self.things[at].path
                )
            }
            (2 | 3, _) => {
                (thing.is_phone, thing.has_dialplan) = (true, true);
                format!(
                    "channels/{id}?endpoint=PJSIP/100&context=generated&extension={application}"
                )
            }
            _ => {
                thing.is_phone = true;
                format!("channels/{id}?endpoint=PJSIP/100&app={application}&appArgs=a,b")
            }
        };
        self.things.push(thing);
        self.push(format!("POST {request}"), Some(("StasisStart", &id)));
    }

    fn make_bridge(&mut self) {
        let (id, kind) = (
            self.id("bridge"),
            self.one_of(&["mixing", "mixing,dtmf_events", "holding"]),
        );
        self.push(format!("POST bridges/{id}?type={kind}&name=room"), None);
        self.things.push(Thing {
            path: format!("bridges/{id}"),
            id,
            is_holding: kind == "holding",
            ..Thing::default()
        });
    }

    /// Asterisk tells nothing of a bridge without members, so a bridge's last member stays while that plays or records.
    fn may_leave(&self, channel: &Thing) -> bool {
        let bridge = self
            .things
            .iter()
            .find(|it| Some(&it.id) == channel.bridge.as_ref());
        bridge.is_none_or(|it| it.is_free() || self.members(&it.id) > 1)
    }

    fn join_or_leave(&mut self) -> bool {
        let Some(at) = self.pick(|it| !it.is_bridge() && it.is_free()) else {
            return false;
        };
        let channel = self.things[at].clone();
        if !self.may_leave(&channel) {
            return false;
        }
        if let Some(bridge) = self.things[at].bridge.take() {
            let request = format!("POST bridges/{bridge}/removeChannel?channel={}", channel.id);
            self.push(request, Some(("ChannelLeftBridge", &channel.id)));
            return true;
        }
        let Some(bridge) = self.pick(Thing::is_bridge) else {
            return false;
        };
        let (bridge, mute) = (
            self.things[bridge].id.clone(),
            self.one_of(&["false", "true"]),
        );
        let request = format!(
            "POST bridges/{bridge}/addChannel?channel={}&mute={mute}",
            channel.id
        );
        self.push(request, Some(("ChannelEnteredBridge", &channel.id)));
        self.things[at].bridge = Some(bridge);
        true
    }

    fn play_or_record(&mut self) -> bool {
        let Some(at) = self
            .pick(|it| (it.is_phone || it.is_snoop || it.is_bridge()) && it.recording.is_none())
        else {
            return false;
        };
        let thing = self.things[at].clone();
        if thing.is_bridge() && self.members(&thing.id) == 0 {
            return false;
        }
        // The phone sends audio only in its latest call, and Asterisk ends a recording that gets none.
        let can_record =
            thing.is_free() && thing.bridge.is_none() && !thing.is_holding && !thing.is_phone;
        if thing.is_snoop || (self.random.bool() && can_record) {
            if !can_record {
                return false;
            }
            let name = self.id("recording");
            let request = format!(
                "POST {}/record?name={name}&format=wav&ifExists=overwrite",
                thing.path
            );
            self.push(request, Some(("RecordingStarted", &name)));
            self.things[at].recording = Some(name);
        } else {
            let id = self.id("playback");
            let event = thing
                .playbacks
                .is_empty()
                .then_some(("PlaybackStarted", &*id));
            self.push(
                format!("POST {}/play/{id}?media=tone:440", thing.path),
                event,
            );
            self.things[at].playbacks.push(id);
        }
        true
    }

    fn stop(&mut self, at: usize) {
        if let Some(name) = self.things[at].recording.take() {
            self.push(format!("GET recordings/live/{name}"), None);
            return self.push(
                format!("POST recordings/live/{name}/stop"),
                Some(("RecordingFinished", &name)),
            );
        }
        let id = self.things[at].playbacks.remove(0);
        self.push(
            format!("DELETE playbacks/{id}"),
            Some(("PlaybackFinished", &id)),
        );
        if let Some(next) = self.things[at].playbacks.first().cloned() {
            self.push(
                "GET asterisk/variable?variable=NONE".into(),
                Some(("PlaybackStarted", &next)),
            );
        }
    }

    fn set_or_get(&mut self) -> bool {
        let Some(at) = self.pick(|it| it.is_phone && it.is_free()) else {
            return false;
        };
        let (method, detail) = match self.random.u8(..5) {
            0 => (
                "GET",
                self.one_of(&[
                    "",
                    "/variable?variable=COLOUR",
                    "/variable?variable=CHANNEL(language)",
                ]),
            ),
            1 => (
                "POST",
                self.one_of(&[
                    "/variable?variable=COLOUR&value=red",
                    "/variable?variable=CHANNEL(language)&value=fr",
                ]),
            ),
            _ => (
                self.one_of(&["POST", "DELETE"]),
                self.one_of(&[
                    "/mute?direction=in",
                    "/mute?direction=both",
                    "/moh",
                    "/silence",
                ]),
            ),
        };
        self.push(format!("{method} {}{detail}", self.things[at].path), None);
        true
    }

    fn leave_stasis(&mut self) -> bool {
        let Some(at) = self.pick(|it| !it.is_bridge() && it.is_free() && !it.is_snooped) else {
            return false;
        };
        let thing = self.things[at].clone();
        if !self.may_leave(&thing) {
            return false;
        }
        if thing.has_dialplan && self.random.bool() {
            let target = self.one_of(&["", "?label=again", "?priority=1"]);
            self.push(
                format!("POST {}/continue{target}", thing.path),
                Some(("StasisStart", &thing.id)),
            );
            self.things[at].bridge = None;
        } else {
            self.end(at);
        }
        true
    }

    fn end(&mut self, at: usize) {
        let thing = self.things.remove(at);
        let event = (!thing.is_bridge()).then_some(("StasisEnd", &*thing.id));
        self.push(format!("DELETE {}", thing.path), event);
    }

    fn draw(&mut self) -> bool {
        match self.random.u8(..16) {
            0..3 if self.things.len() < 6 => self.make_channel(),
            3 if self.things.len() < 6 => self.make_bridge(),
            4..8 => return self.join_or_leave(),
            8..10 => return self.play_or_record(),
            10 => {
                return self
                    .pick(|it| !it.is_free())
                    .map(|at| self.stop(at))
                    .is_some();
            }
            11..14 => return self.set_or_get(),
            14 => return self.leave_stasis(),
            _ => {
                let Some(at) = self.pick(Thing::is_bridge) else {
                    return false;
                };
                self.push(format!("GET {}", self.things[at].path), None);
            }
        }
        true
    }
}

/// The steps before the failover, and those after it, which end everything.
fn generate(seed: u64, application: &str) -> [Vec<Step>; 2] {
    let mut generator = Generator {
        random: fastrand::Rng::with_seed(seed),
        application: application.into(),
        things: Vec::new(),
        steps: Vec::new(),
        count: 0,
    };
    let (moment, mut before) = (generator.random.usize(STEPS / 4..STEPS), 0);
    for number in 0..STEPS {
        if number == moment {
            before = generator.steps.len();
        }
        while !generator.draw() {}
    }
    while let Some(at) = generator.things.iter().position(|it| !it.is_free()) {
        generator.stop(at);
    }
    // A snoop channel is younger than the one that it listens to.
    while let Some(at) = generator.things.iter().rposition(|it| !it.is_bridge()) {
        generator.end(at);
    }
    while !generator.things.is_empty() {
        generator.end(0);
    }
    let after = generator.steps.split_off(before);
    [generator.steps, after]
}

/// Returns the responses.
fn perform(program: &Program, steps: &[Step], bot: &str) -> Result<Vec<String>> {
    let perform = |Step(request, event): &Step| {
        let seen = event
            .as_ref()
            .map_or(0, |(kind, id)| program.events_on(kind, id).len());
        // The start of a queued playback follows the end of the one before it.
        let count = if request.starts_with("GET") {
            1
        } else {
            seen + 1
        };
        let (status, body) = program.client.send(&request.replace("BOT", bot))?;
        if let Some((kind, id)) = event {
            program
                .wait(kind, id, count)
                .with_context(|| format!("{request} got {status} {body}"))?;
        }
        // A response that makes something shows it at any of its first moments.
        let body = if request.starts_with("GET") {
            essence(&body)
        } else {
            Value::Null
        };
        Ok(format!("{request}: {status} {body}"))
    };
    steps.iter().map(perform).collect()
}

/// Without what differs between any two runs.
fn essence(value: &Value) -> Value {
    const VARYING: [&str; 9] = [
        "asterisk_id",
        "creationtime",
        "duration",
        "protocol_id",
        "technology",
        "timestamp",
        "video_mode",
        "video_source_id",
        "channelvars",
    ];
    let Value::Object(members) = value else {
        return value.clone();
    };
    let kept = members
        .iter()
        .filter(|(name, _)| !VARYING.contains(&&***name));
    let kept = kept.map(|(name, value)| match (&**name, value) {
        ("name", Value::String(text)) if members.contains_key("dialplan") => {
            (name.clone(), json!(text.split('/').next()))
        }
        ("channels", Value::Array(ids)) => (
            name.clone(),
            json!(
                ids.iter()
                    .filter_map(Value::as_str)
                    .collect::<BTreeSet<_>>()
            ),
        ),
        _ => (name.clone(), essence(value)),
    });
    Value::Object(kept.collect())
}

/// The differences that docs/ari.md states.
fn may_differ(event: &Value) -> bool {
    let variable = event["variable"].as_str().unwrap_or_default();
    ["BRIDGEPEER", "BRIDGEPVTCALLID", "RTPAUDIOQOS"]
        .iter()
        .any(|it| variable.starts_with(it))
        || ["ChannelConnectedLine", "BridgeVideoSourceChanged"]
            .iter()
            .any(|it| event["type"] == *it)
}

/// The events that count, after a check that each channel and Asterisk itself have kept their names.
fn observed(program: &Program) -> Result<Vec<String>> {
    let (mut names, mut seen) = (BTreeMap::new(), Vec::new());
    for event in program.events() {
        let channel = &event["channel"];
        let identities = [
            (json!("asterisk"), event["asterisk_id"].clone()),
            (
                channel["id"].clone(),
                json!([channel["name"], channel["creationtime"]]),
            ),
        ];
        for (id, name) in identities {
            let first = names.entry(id.to_string()).or_insert(name.clone());
            ensure!(
                *first == name,
                "{id} was {first}, and is {name} in {}",
                event["type"]
            );
        }
        // Asterisk takes a channel's snapshot at any moment around most events.
        let detail = match event["type"].as_str() {
            Some("StasisStart" | "StasisEnd") => {
                json!([event["args"], channel["dialplan"], channel["state"]])
            }
            _ => json!([
                event["bridge"]["id"],
                essence(&event["playback"]),
                essence(&event["recording"]),
                event["variable"],
                event["cause"]
            ]),
        };
        seen.extend(
            (!may_differ(&event))
                .then(|| format!("{} {} {detail}", event["type"], subject(&event))),
        );
    }
    Ok(seen)
}

/// Runs the programs side by side, with `between` in their middle; returns what each has seen.
fn run(
    client: &Client,
    bot: &str,
    programs: &[(String, [Vec<Step>; 2])],
    between: Option<&dyn Fn() -> Result<()>>,
) -> Result<Vec<Result<Vec<String>>>> {
    let start =
        |(application, _): &(String, _)| Program::start(client.clone(), application, |_, _| {});
    let running = programs.iter().map(start).collect::<Result<Vec<_>>>()?;
    let half = |at: usize| {
        thread::scope(|scope| {
            let both = running.iter().zip(programs);
            let threads = both
                .map(|(program, (_, steps))| scope.spawn(move || perform(program, &steps[at], bot)))
                .collect::<Vec<_>>();
            threads
                .into_iter()
                .map(|it| it.join().map_err(|_| anyhow!("a program panicked"))?)
                .collect::<Vec<_>>()
        })
    };
    let before = half(0);
    if let Some(fail_over) = between {
        fail_over()?;
        running.iter().try_for_each(|it| it.wait_connections(2))?;
    }
    let after = half(1);
    thread::sleep(SETTLE_TIME);
    let all = running.iter().zip(before.into_iter().zip(after));
    Ok(all
        .map(|(program, (before, after))| Ok([before?, after?, observed(program)?].concat()))
        .collect())
}

/// Runs the programs of these seeds in batches. `bot` is the address for external media, and `wait_idle` waits for a cluster that has no calls and is ready for `fail_over`.
pub fn compare(
    client: &Client,
    bot: &str,
    seeds: &[u64],
    (fail_over, wait_idle): (&dyn Fn() -> Result<()>, &dyn Fn() -> Result<()>),
) -> Result<()> {
    let mut failures = Vec::new();
    for seeds in seeds.chunks(BATCH_SIZE) {
        let programs = applications().into_iter().zip(seeds);
        let programs = programs
            .map(|(name, seed)| (name.clone(), generate(*seed, &name)))
            .collect::<Vec<_>>();
        wait_idle()?;
        let control = run(client, bot, &programs, None)?;
        wait_idle()?;
        let killed = run(client, bot, &programs, Some(fail_over))?;
        for ((seed, (_, steps)), (control, killed)) in seeds
            .iter()
            .zip(&programs)
            .zip(control.into_iter().zip(killed))
        {
            if let Err(error) = agree(control.context("in the control"), killed) {
                let [before, after] = steps
                    .each_ref()
                    .map(|it| it.iter().map(|step| &step.0).collect::<Vec<_>>());
                failures.push(format!(
                    "seed {seed}: {error:#}\n  {before:?}, kill, {after:?}"
                ));
            }
        }
        eprintln!("{} differ up to seed {:?}", failures.len(), seeds.last());
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

fn agree(control: Result<Vec<String>>, killed: Result<Vec<String>>) -> Result<()> {
    let (mut control, mut killed) = (control?, killed?);
    control.retain(|line| {
        let at = killed.iter().position(|other| other == line);
        at.map(|at| killed.remove(at)).is_none()
    });
    // As docs/ari.md states. One that is missing counts.
    killed.retain(|line| !line.starts_with("\"BridgeDestroyed\""));
    ensure!(
        control.is_empty() && killed.is_empty(),
        "only without the kill {control:#?}, only with it {killed:#?}"
    );
    Ok(())
}
