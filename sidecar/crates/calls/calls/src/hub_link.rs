//! The queues between the calls' thread and the ARI door, which runs with the listeners.

use pbx_ari_state::mute::MuteChange;
use pbx_asterisk::AsteriskProcess;
use pbx_call_state::ari_records::RecordChange;
use pbx_call_state::tracker::HubNotice;
use tokio::sync::{mpsc, oneshot};

pub use crate::dialplan::{CONTEXT, FAIL_STASIS, LEAVE_STASIS};

/// A takeover tells of each phone, and changes each record.
const CAPACITY: usize = 32_768;

/// From the calls' thread.
#[derive(Debug)]
pub enum ToHub {
    /// For the hub of this Asterisk.
    Notice(AsteriskProcess, HubNotice),
    /// That Asterisk no longer serves.
    Stop,
}

/// From the door. The numbers are those of Asterisk's processes.
#[derive(Debug)]
pub enum FromDoor {
    /// A record has changed.
    Save(u64, RecordChange),
    /// Asterisk has accepted these changes of channels, which are named by ID or name. The reply comes once another node has them.
    Mutes(Vec<(String, MuteChange)>, oneshot::Sender<()>),
    /// The program of this application has not come back for so many phones.
    ProgramAbsent(String, u32),
    /// A recovered call is lost to its program, for this reason.
    Unrestored(&'static str),
}

/// The end of the calls' thread.
pub struct CallsEnd {
    pub(crate) to_hub: mpsc::Sender<ToHub>,
    pub(crate) from_door: mpsc::Receiver<FromDoor>,
}

/// The door's.
pub struct DoorEnd {
    /// Its messages.
    pub to_calls: mpsc::Sender<FromDoor>,
    /// Those for it.
    pub from_calls: mpsc::Receiver<ToHub>,
}

/// Makes both ends.
pub fn pair() -> (CallsEnd, DoorEnd) {
    let ((to_hub, from_calls), (to_calls, from_door)) =
        (mpsc::channel(CAPACITY), mpsc::channel(CAPACITY));
    (
        CallsEnd { to_hub, from_door },
        DoorEnd {
            to_calls,
            from_calls,
        },
    )
}
