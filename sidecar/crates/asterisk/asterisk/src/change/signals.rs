//! What the state machine of a change is told, and what it asks for.

use std::time::Duration;

use pbx_asterisk_config::ChangeNeed;
use pbx_core::{BootTime, Seat};
use pbx_crds::report::Problem;

/// A configuration that is built and on disk. Tests implement it without files.
pub trait Config: Clone {
    /// Equal on all nodes that have the same files.
    fn hash(&self) -> &str;
}

/// This node at one moment.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Facts<'a> {
    /// Its role.
    pub role: Role,
    /// The hash of the configuration that another node has in effect, while that node is active.
    pub active_hash: Option<&'a str>,
    /// Its Asterisk.
    pub asterisk: Asterisk,
    /// As a standby it runs Asterisk only to try files.
    pub is_cold: bool,
    /// Whatever the files say, this standby's Asterisk may not run, or its network is not ready.
    pub is_blocked: bool,
    /// The role is moving, the node is shutting down, or Asterisk has just saved a file.
    pub is_busy: bool,
    /// Asterisk answers no SIP, so other files risk nothing.
    pub has_no_sip: bool,
    /// What Asterisk has logged when it loaded the current files, if that is known.
    pub load: Option<Load>,
    /// What the checks say of the Asterisk on trial.
    pub health: Health,
    /// What that Asterisk lacks, or refuses of its files.
    pub fault: Option<&'a str>,
}

impl Facts<'_> {
    pub(super) fn fails_to_start(&self) -> bool {
        self.asterisk == Asterisk::Off && !self.is_cold
    }
}

/// A node's role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It serves.
    Active,
    /// It does not.
    Standby {
        /// The node that does.
        active: Option<Seat>,
        /// The number of standbys with a lower seat, in any state.
        standbys_before: u32,
    },
}

/// The state of a node's Asterisk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asterisk {
    /// It does not run, because the standby is cold or because it fails to start. A trial costs nothing.
    Off,
    /// It does not run, and its start waits, as for the API server.
    Due,
    /// It starts, is being checked after its start, or ends.
    Changing,
    /// It is fully booted, and has been checked.
    Booted,
}

/// What Asterisk has logged at a start or a reload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Load {
    /// All that it logs at a start is known, so a trial can be compared with it.
    pub is_baseline: bool,
    /// It has found errors in the user's files.
    pub has_errors: bool,
}

/// What the sensors say of an Asterisk that has just booted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// They have all had a good answer from it.
    Proven,
    /// Not all have, or some have failed too rarely to count.
    Unproven,
    /// The level is Failure.
    Failed,
}

/// What ended a run of Asterisk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunEnd {
    /// It crashed, or exited with an error.
    Failed,
    /// It stopped answering.
    Hung,
    /// The sidecar stopped it.
    Stopped,
    /// A signal, a command at its console, or the end of its guard. That is usually a person, but files that use up the memory end alike.
    Killed,
}

/// What the owner of the snapshots is to build. It has one order at a time, and may delete all but [`Change::held`](super::Change::held) first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order<C> {
    /// The configuration to begin with. The answer is a [`Built::Base`], or a refusal if there is none.
    First,
    /// The user's files, judged against the running ones.
    Files {
        /// The configuration in use.
        running: C,
    },
    /// All of `edit` that a plain reload applies.
    Part {
        /// The configuration in use.
        running: C,
        /// The user's files.
        edit: C,
    },
    /// The configuration that another node runs, and `own` judged against it.
    OfPeers {
        /// This node's newest configuration.
        own: C,
    },
    /// The configuration that the active runs, judged against this standby's.
    OfActive {
        /// The node to ask.
        active: Seat,
        /// The configuration in use.
        running: C,
    },
}

/// The answer to an [`Order`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Built<C> {
    /// A configuration for Asterisk to run.
    Base {
        /// It is on disk.
        config: C,
        /// It has passed a trial or has served, here or on another node.
        is_tried: bool,
        /// The running Asterisk has read other files.
        is_asterisk_outdated: bool,
        /// The user's files, judged against `config`.
        files: Files<C>,
    },
    /// The user's files.
    Files(Files<C>),
    /// The part of an edit that a plain reload applies.
    Part(C),
    /// The active's configuration.
    OfActive(Candidate<C>),
    /// There is no such part, or no node has offered a configuration.
    Nothing,
}

/// The user's files, judged without Asterisk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Files<C> {
    /// Asterisk may take them. They may be the running ones.
    Usable(Candidate<C>),
    /// It would not, or they would cut off the phones.
    Refused {
        /// For the status.
        problem: Problem,
        /// The cause is a disk or rights, which can be fixed without a change of the files.
        may_pass: bool,
        /// The running files with this node's changed values, which are applied all the same.
        with_new_values: Option<Candidate<C>>,
    },
}

/// Files that may replace the running ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate<C> {
    /// It is on disk.
    pub config: C,
    /// What the running Asterisk needs to use it.
    pub need: ChangeNeed,
    /// What its owner has allowed.
    pub permit: Permit,
}

/// What an owner has allowed for one configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Permit {
    /// Nothing.
    None,
    /// It may have errors.
    Errors,
    /// Each node may reload it at once.
    NoTrial,
}

/// What the caller must do at once. "The current files" are [`Change::current`](super::Change::current).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action<C> {
    /// Answered by [`Change::on_built`](super::Change::on_built).
    Build(Order<C>),
    /// Tell the core that this node is not ready. Answered by [`Change::on_withdrawn`](super::Change::on_withdrawn), with this time.
    Withdraw(BootTime),
    /// Start this standby's Asterisk anew, with the current files.
    Try,
    /// That run has shown what it had to. A cold standby stops its Asterisk.
    EndTry,
    /// Stop a standby's Asterisk, which has read other files. The link stays until it has ended, so that a restarted sidecar sees that too.
    Stop,
    /// It has ended: link the current files.
    GoBack,
    /// Link the current files for Asterisk's next start.
    Link,
    /// Link the current files, and reload. Answered by [`Change::on_reloaded`](super::Change::on_reloaded).
    Reload(Scope<C>),
    /// Find out whether a hang of Asterisk would now cost no more than a move. Answered by [`Change::on_surveyed`](super::Change::on_surveyed).
    Survey {
        /// A standby with this configuration must be able to take over. `None` if the owner does without a trial.
        successor_with: Option<String>,
        /// For how long the edit has waited.
        waited: Duration,
    },
    /// Move the role to a standby that runs the configuration with this hash.
    Switchover {
        /// The configuration's hash.
        hash: String,
        /// The change that needs a restart.
        what: String,
    },
    /// Asterisk hangs. Link the current files, and move the role at once, if possible to a standby that runs the configuration with this hash.
    Escape(String),
    /// Tell the other nodes that this standby runs the configuration with this hash. An empty one takes back the last word.
    Announce(String),
    /// Tell them that the active waits for a trial of the configuration with this hash.
    Await(String),
}

/// What a reload covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope<C> {
    /// All modules.
    All,
    /// The modules whose files differ from these.
    ChangedSince(C),
    /// The same, and each TLS transport must then show its certificate.
    RenewedSince(C),
}
