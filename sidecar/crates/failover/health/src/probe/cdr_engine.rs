//! Whether the thread that makes Asterisk's call records works, and whether a channel waits for it.
//!
//! `CDR()`, `CDR_PROP()`, `ForkCDR`, `NoCDR` and `ResetCDR` wait for that thread without a timeout (`stasis_message_router_publish_sync`).

use std::time::Duration;

use pbx_asterisk::ami_client::SequentialAmi;
use pbx_asterisk::responses::{self, TaskProcessor};
use pbx_support::clock::sliced_timeout::SlicedTimeout;

/// After 5 s Asterisk reports a ping as answered, whether it was or not (`cli_tps_ping`).
pub(super) const MAX_PING_TIME: Duration = Duration::from_secs(4);
/// These wait for nothing else. A channel runs none while the arguments of its next step are evaluated, or only the macro around that.
const INSTANT_APPLICATIONS: [&str; 8] = [
    "", "ExecIf", "ForkCDR", "Macro", "MSet", "NoCDR", "ResetCDR", "Set",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// Also without an engine, and if AMI fails: its own sensors judge that.
    KeepsUp,
    Behind,
    None,
}

/// What is known of the engine of one run of Asterisk.
#[derive(Default)]
pub(super) struct CdrEngine {
    /// Of its task processor; empty if it has none. A list of those sorts all of Asterisk's, so a ping is cheaper.
    name: Option<String>,
    /// How many messages it had handled when it last missed a ping.
    processed: Option<u64>,
}

impl CdrEngine {
    /// Pings it, and returns within twice the limit.
    pub(super) async fn watch(&mut self, ami: &SequentialAmi, limit: Duration) -> Progress {
        let before = self.processed.take();
        if SlicedTimeout::wait(limit.min(MAX_PING_TIME), self.ping(ami))
            .await
            .is_some()
        {
            return Progress::KeepsUp;
        }
        let queues = SlicedTimeout::wait(limit, queues(ami)).await.flatten();
        // An Asterisk that was suspended has taken the ping by now.
        let busy = queues.into_iter().flatten().find(|it| it.queued > 0);
        self.processed = busy.map(|it| it.processed);
        match self.processed {
            None => Progress::KeepsUp,
            Some(count) if before.is_some_and(|it| it < count) => Progress::Behind,
            Some(_) => Progress::None,
        }
    }

    async fn ping(&mut self, ami: &SequentialAmi) {
        if self.name.is_none() {
            let first = queues(ami).await.map(|it| it.into_iter().next());
            self.name = first.map(|it| it.map_or_default(|it| it.name));
        }
        if let Some(name) = self.name.as_ref().filter(|it| !it.is_empty()) {
            let command = format!("core ping taskprocessor {name}");
            let _ = ami.action("Command", &[("Command", &command)]).await;
        }
    }
}

async fn queues(ami: &SequentialAmi) -> Option<Vec<TaskProcessor>> {
    let command = [("Command", "core show taskprocessors like stasis/m:cdr")];
    let answer = ami.action("Command", &command).await.ok()?;
    responses::task_processors(answer.message.all("Output")).ok()
}

/// Whether a channel that stays at one step waits for the stalled engine. The list of channels still shows the last application that has begun, so
/// this asks the channel itself. A script may wait for anything, and counts only once it outlasts its caller.
pub(super) async fn holds_up(ami: &SequentialAmi, channel: &str) -> Option<bool> {
    let read = async |variable| {
        let headers = [("Channel", channel), ("Variable", variable)];
        let answer = ami.action("Getvar", &headers).await.ok()?;
        Some(answer.message.get("Value").unwrap_or_default().to_owned())
    };
    // It is empty without func_channel.
    let is_hung_up = read("CHANNEL(checkhangup)").await?.parse::<u8>().ok()? != 0;
    let application = read("CHANNEL(appname)").await?;
    let is_instant = INSTANT_APPLICATIONS
        .iter()
        .any(|it| it.eq_ignore_ascii_case(&application));
    // The call of a channel in `h` is over.
    Some((is_hung_up || is_instant) && read("EXTEN").await? != "h")
}
