//! An office at work on any PBX: phones over UDP, TCP and TLS, a trunk, queues, recordings, voicemail, notes, keys of AstDB and an AMI client.
//! It notes what it did and what was acknowledged, and judges nothing.
//!
//! For a test that needs one kind of work alone there are [`conversations`] with audio, a [`call_load`] and a [`write_load`].

use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::Duration;

use anyhow::Result;

use crate::call::{Call, Caller};
use crate::clock::{Ms, now_ms};
use crate::netns::Host;
use crate::test_cluster::SIP_PORT;

mod ami_user;
pub mod call_load;
pub(crate) mod callers;
pub mod conversations;
pub mod data;
mod lasting_calls;
pub mod setup;
pub mod write_load;

use data::{Inventory, Item, Kind, Write};
pub use lasting_calls::CallOutcome;
use lasting_calls::Phones;
use setup::OfficeNetwork;
use write_load::WriteLoad;

const KEYS_PER_SECOND: u32 = 5;
const ROUNDS_PER_PHONE: usize = 10;
const MESSAGE_LIMIT: Duration = Duration::from_secs(6);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The phones and programs of the office.
#[derive(Debug)]
pub struct Office {
    desk: Host,
    pbx: SocketAddrV4,
    phones: Phones,
    load: WriteLoad,
}

/// What the office did in a stretch of time.
#[derive(Clone, Debug, Default)]
pub struct Activity {
    /// All changes of data that it asked for.
    pub writes: Vec<Write>,
    /// When the dialplan of a new call ran, between the beginning and the end of the stretch, which are the first and the last entry.
    pub served: Vec<Ms>,
    /// The calls that were meant to last throughout.
    pub calls: Vec<CallOutcome>,
}

impl Office {
    /// The office of the PBX at this address, which has the files of [`setup::files`].
    pub fn new(network: &OfficeNetwork, pbx: Ipv4Addr) -> Result<Self> {
        let (desk, pbx) = (network.desk.clone(), SocketAddrV4::new(pbx, SIP_PORT));
        let mut load = WriteLoad::new(&desk.path(), desk.address, pbx, KEYS_PER_SECOND)?;
        load.rounds_per_phone = ROUNDS_PER_PHONE;
        Ok(Self {
            phones: Phones::new(network, pbx)?,
            load,
            desk,
            pbx,
        })
    }

    /// Places the calls that are to last through the next [`work`](Self::work).
    pub fn place_calls(&mut self) -> Result<()> {
        self.phones.place_calls()
    }

    /// Works while `action` runs, and deletes the oldest of what is `stored`.
    pub fn work<T>(
        &mut self,
        stored: &Inventory,
        action: impl FnOnce() -> T,
    ) -> Result<(Activity, T)> {
        let (is_over, began) = (&AtomicBool::new(false), now_ms());
        let Self {
            desk,
            pbx,
            phones,
            load,
        } = self;
        thread::scope(|scope| {
            let keys = scope.spawn(|| load.until(is_over));
            let calls = scope.spawn(|| phones.talk(is_over));
            let messages = scope.spawn(|| leave_messages(desk, *pbx, is_over));
            let actions = scope.spawn(|| ami_user::work(desk, *pbx.ip(), stored, is_over));
            let mut writes = delete_files(stored);
            let result = {
                let _stop = StopOnDrop(is_over);
                action()
            };
            let ended = now_ms();
            let keys = joined(keys)?;
            let of_calls = keys.iter().filter(|write| write.item.kind == Kind::Key);
            let mut served: Vec<_> = of_calls
                .filter_map(|write| write.acknowledged)
                .chain([began, ended])
                .collect();
            served.sort_unstable();
            writes.extend([keys, joined(messages), joined(actions)?].concat());
            let calls = joined(calls);
            Ok((
                Activity {
                    writes,
                    served,
                    calls,
                },
                result,
            ))
        })
    }
}

/// Tells the threads of a scope to end, also at a panic.
pub(crate) struct StopOnDrop<'a>(pub(crate) &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The thread's result. Its panic becomes the caller's.
pub(crate) fn joined<T>(thread: thread::ScopedJoinHandle<'_, T>) -> T {
    thread
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// One caller after the other leaves a message, a recording and a call record, all named by the caller's number. Asterisk hangs up once it has saved them.
fn leave_messages(desk: &Host, pbx: SocketAddrV4, is_over: &AtomicBool) -> Vec<Write> {
    let mut writes = Vec::new();
    while !is_over.load(Ordering::Relaxed) {
        let sent = now_ms();
        let caller = Caller {
            number: sent.to_string(),
            ..Caller::default()
        };
        let call = Call::begin_with_audio_as(caller, &desk.path(), desk.address, pbx, "700");
        let bye = call.and_then(|call| call.wait_end(MESSAGE_LIMIT));
        let is_done = bye.is_ok_and(|it| it.contains("\r\nReason: Q.850;cause=31"));
        writes.extend(
            [Kind::Message, Kind::Recording, Kind::CallRecord].map(|kind| Write {
                item: Item::new(kind, &sent),
                exists: true,
                content: None,
                sent,
                acknowledged: is_done.then(now_ms),
            }),
        );
        sleep(RETRY_PAUSE);
    }
    writes
}

/// What a nightly job on the active does.
fn delete_files(stored: &Inventory) -> Vec<Write> {
    let expired = [Kind::Recording, Kind::Note].map(|kind| stored.expired(kind));
    let delete = |(item, path): (&Item, &str)| {
        Write::of(item.clone(), false, || std::fs::remove_file(path).is_ok())
    };
    expired.into_iter().flatten().map(delete).collect()
}
