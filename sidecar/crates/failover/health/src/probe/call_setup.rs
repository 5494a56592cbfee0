//! Whether Asterisk could set up a call: the probe takes the locks that every call takes, and pings the CDR engine. A deadlock in one of them leaves
//! OPTIONS and Ping answered.
//!
//! It makes no channel. Even one that Asterisk hides from CDR and CEL changes a device state, which each AMI and ARI client would see.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use pbx_asterisk::ami_client::{AmiError, SequentialAmi};
use pbx_asterisk_config::{CdrWait, SELF_ENDPOINT};
use pbx_core::BootTime;
use pbx_support::clock::now;
use pbx_support::clock::sliced_timeout::SlicedTimeout;
use tokio::task::JoinSet;

use super::super::node_state::SensorContext;
use super::super::score::{Reading, Verdict};
use super::cdr_engine::{self, CdrEngine, Progress};

/// Each unanswered probe blocks a thread of Asterisk.
const MAX_UNANSWERED: usize = 8;
/// For this long a call that was connected in spite of the fault shows that Asterisk completes calls.
const CONNECTED_CALL_LIFETIME: Duration = Duration::from_mins(1);

type Headers<'a> = &'a [(&'a str, &'a str)];

/// What each lookup waits for. It names something that does not exist, so a refusal is an answer.
const LOOKUPS: [(&str, &str, Headers<'static>); 4] = [
    (
        "the dialplan",
        "ExtensionState",
        &[("Exten", "s"), ("Context", SELF_ENDPOINT)],
    ),
    (
        "the global variables",
        "Getvar",
        &[("Variable", SELF_ENDPOINT)],
    ),
    (
        "AstDB",
        "DBGet",
        &[("Family", SELF_ENDPOINT), ("Key", "none")],
    ),
    (
        "the list of bridges",
        "BridgeInfo",
        &[("BridgeUniqueid", SELF_ENDPOINT)],
    ),
];

/// The sensor's state for one run of Asterisk.
#[derive(Default)]
pub(super) struct CallSetupProbe {
    run: u64,
    /// What the last lookup was of.
    awaited: Rc<Cell<&'static str>>,
    /// Each ends with its start.
    unanswered: JoinSet<Result<BootTime, AmiError>>,
    engine: CdrEngine,
    /// Present while probes fail.
    calls: Option<Calls>,
}

/// What the calls do while probes fail.
#[derive(Default)]
struct Calls {
    /// The last list, by unique ID.
    channels: Option<BTreeMap<String, Channel>>,
    connected_at: Option<BootTime>,
}

struct Channel {
    /// It is older than the fault, or has been in a bridge.
    is_counted: bool,
    /// Context, extension and priority.
    step: [String; 3],
    /// It is in no bridge, and has stayed at this step since the last list, or names its record there.
    may_wait: bool,
}

impl CallSetupProbe {
    /// Critical: calls wait, and another Asterisk might not do better. Silent: they wait, and nothing makes progress.
    pub(super) async fn read(&mut self, context: &SensorContext, limit: Duration) -> Reading {
        let process = context.asterisk.as_ref();
        let process = process.expect("AMI sensors are read only while Asterisk runs");
        if self.run != process.number {
            *self = Self {
                run: process.number,
                ..Self::default()
            };
        }
        let ami = process.built_config.sequential_ami();
        let reading = match self.look_up(&ami, limit).await {
            Some(reading) if reading.verdict == Verdict::Good => {
                match self.engine.watch(&ami, limit).await {
                    Progress::KeepsUp => reading,
                    progress => return self.judge_engine(&ami, context, progress, limit).await,
                }
            }
            Some(reading) => reading,
            None => return self.judge_lookup(&ami, limit).await,
        };
        self.calls = None;
        reading
    }

    /// `None` if no lookup was answered, not even an earlier one.
    async fn look_up(&mut self, ami: &SequentialAmi, limit: Duration) -> Option<Reading> {
        let began_at = now();
        if self.unanswered.len() < MAX_UNANSWERED {
            let (ami, awaited) = (ami.clone(), self.awaited.clone());
            let probe = async move { take_locks(&ami, &awaited).await.map(|()| began_at) };
            self.unanswered.spawn_local(probe);
        }
        let mut has_late_answer = false;
        let answer = SlicedTimeout::wait(limit, async {
            while let Some(Ok(ended)) = self.unanswered.join_next().await {
                match ended {
                    Ok(at) if at < began_at => has_late_answer = true,
                    Ok(_) => return Reading::new(Verdict::Good, "answered"),
                    // AMI's own sensors judge AMI.
                    Err(error) => return Reading::new(Verdict::Skipped, error.to_string()),
                }
            }
            answered_late()
        });
        answer.await.or(has_late_answer.then(answered_late))
    }

    async fn judge_lookup(&mut self, ami: &SequentialAmi, limit: Duration) -> Reading {
        let calls = self.calls.get_or_insert_default();
        SlicedTimeout::wait(limit, calls.list(ami)).await;
        let waits = format!("they wait for {}", self.awaited.get());
        // An Asterisk that was suspended has answered all at once.
        if self.unanswered.try_join_next().is_some() {
            answered_late()
        } else if calls.are_connected() {
            Reading::new(Verdict::Warning, waits + ", but some are connected")
        } else {
            Reading::new(Verdict::Silent, waits)
        }
    }

    /// Only a call that uses its record waits for the engine, so the active fails only when one does.
    async fn judge_engine(
        &mut self,
        ami: &SequentialAmi,
        context: &SensorContext,
        progress: Progress,
        limit: Duration,
    ) -> Reading {
        let calls = self.calls.get_or_insert_default();
        SlicedTimeout::wait(limit, calls.list(ami)).await;
        if context.is_active
            && SlicedTimeout::wait(limit, calls.wait_for_engine(ami)).await != Some(true)
        {
            return Reading::new(
                Verdict::Warning,
                "call records wait for the CDR engine, but no call does",
            );
        }
        let (verdict, remark) = if calls.are_connected() {
            (Verdict::Warning, ", but some are connected")
        } else if progress == Progress::Behind {
            (Verdict::Critical, ", which works off a backlog")
        } else if context.databases.cdr_wait == CdrWait::ForServer {
            // A standby cannot tell: its queries pass while a lock on the table stops each INSERT.
            (
                Verdict::Critical,
                ", which may wait for the database of call records, as it does not with batch = yes in cdr.conf",
            )
        } else {
            (Verdict::Silent, "")
        };
        Reading::new(verdict, format!("they wait for the CDR engine{remark}"))
    }
}

fn answered_late() -> Reading {
    Reading::new(Verdict::Warning, "answered late")
}

impl Calls {
    fn are_connected(&self) -> bool {
        self.connected_at
            .is_some_and(|at| now().since(at) < CONNECTED_CALL_LIFETIME)
    }

    /// The newest come first, since older ones may wait in a queue.
    async fn wait_for_engine(&self, ami: &SequentialAmi) -> bool {
        for (id, channel) in self.channels.iter().flatten().rev() {
            if channel.may_wait && cdr_engine::holds_up(ami, id).await == Some(true) {
                return true;
            }
        }
        false
    }

    /// A caller who was answered may wait at the next step, so only a channel in a bridge counts as connected.
    async fn list(&mut self, ami: &SequentialAmi) {
        let Ok(list) = ami.action("CoreShowChannels", &[]).await else {
            return;
        };
        let before = self.channels.take();
        let mut channels = BTreeMap::new();
        for entry in &list.entries {
            let header = |name| entry.get(name).unwrap_or_default();
            let (id, step) = (
                header("Uniqueid"),
                ["Context", "Exten", "Priority"].map(|it| header(it).to_owned()),
            );
            let known = before.as_ref().and_then(|it| it.get(id));
            let was_counted = before.is_none() || known.is_some_and(|it| it.is_counted);
            let is_bridged = !header("BridgeId").is_empty();
            if is_bridged && !was_counted {
                self.connected_at = Some(now());
            }
            let has_stayed = known.is_some_and(|it| it.step == step);
            let may_wait =
                !is_bridged && (has_stayed || header("ApplicationData").contains("CDR("));
            let is_counted = was_counted || is_bridged;
            channels.insert(
                id.to_owned(),
                Channel {
                    is_counted,
                    step,
                    may_wait,
                },
            );
        }
        self.channels = Some(channels);
    }
}

/// Probes once, for as long as Asterisk takes.
pub(super) async fn probe(ami: &SequentialAmi) -> Result<(), AmiError> {
    take_locks(ami, &Cell::default()).await?;
    let mut engine = CdrEngine::default();
    while engine.watch(ami, cdr_engine::MAX_PING_TIME).await != Progress::KeepsUp {}
    Ok(())
}

async fn take_locks(ami: &SequentialAmi, awaited: &Cell<&'static str>) -> Result<(), AmiError> {
    for (part, action, headers) in LOOKUPS {
        awaited.set(part);
        match ami.action(action, headers).await {
            Err(error @ AmiError::Refused { .. }) if !error.is_shutting_down() => {}
            answer => drop(answer?),
        }
    }
    Ok(())
}
