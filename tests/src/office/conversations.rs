//! Concurrent two-party calls through the active bare host, and their audio gaps when the role moves.

use std::net::SocketAddrV4;
use std::thread;
use std::time::Duration;

use anyhow::Result;

use crate::bare_hosts::{PBX, phone_section};
use crate::call::Call;
use crate::cluster::wait_until;
use crate::netns::Host;
use crate::phone::Phone;

const WAIT_TIMEOUT: Duration = Duration::from_mins(1);
/// A call that is not recovered within this time counts as lost.
const LOST_AFTER: Duration = Duration::from_secs(8);
/// Long enough to detect whether audio has resumed.
const AUDIO_CHECK_TIME: Duration = Duration::from_millis(500);
/// The first phone's number, and its port.
const FIRST: u16 = 6000;
/// A dialplan with one extension per phone.
pub const DIALPLAN: &str = "exten => _60XX,1,Dial(PJSIP/${EXTEN},5)\n";

/// Phones on one host of the switch, and their callers on another.
#[derive(Debug)]
pub struct Conversations {
    phones: Vec<Phone>,
    callers: Host,
}

/// A two-party call.
#[derive(Debug)]
pub struct Conversation<'a> {
    /// The calling side.
    pub caller: Call,
    /// The called phone.
    pub phone: &'a Phone,
}

/// The state of the calls after the role moved.
#[derive(Debug)]
pub struct AfterFailover<'a> {
    /// The calls that still have two-way audio.
    pub conversations: Vec<Conversation<'a>>,
    /// The longest audio gap of each surviving call.
    pub audio_gaps: Vec<Duration>,
}

/// The pjsip.conf sections for `count` phones.
pub fn endpoints(count: u16) -> String {
    let phone = |number: u16| phone_section(&number.to_string(), "");
    (FIRST..FIRST + count).map(phone).collect()
}

impl Conversations {
    /// Registers `count` phones on `place`. Calls to them come from `callers`.
    pub fn start(count: u16, place: &Host, callers: &Host) -> Result<Self> {
        let phone = |number: u16| {
            let own = SocketAddrV4::new(place.address, number);
            let phone = Phone::start_at(&place.path(), own, &number.to_string())?;
            phone.register(PBX, 3600)?;
            Ok(phone)
        };
        let phones = (FIRST..FIRST + count).map(phone);
        Ok(Self {
            phones: phones.collect::<Result<_>>()?,
            callers: callers.clone(),
        })
    }

    /// Calls each phone, and checks for two-way audio.
    pub fn begin(&self) -> Result<Vec<Conversation<'_>>> {
        let (path, address) = (self.callers.path(), self.callers.address);
        let talk = |(phone, number): (_, u16)| {
            let extension = number.to_string();
            let caller = Call::begin_with_audio(&path, address, PBX, &extension)?;
            Ok(Conversation { caller, phone })
        };
        let talks = self.phones.iter().zip(FIRST..).map(talk);
        let talks = talks.collect::<Result<Vec<_>>>()?;
        wait_until("all to hear each other", WAIT_TIMEOUT, || {
            Ok(talks.iter().all(|talk| talk.take_audio_gap().is_some()))
        })?;
        Ok(talks)
    }
}

impl Conversation<'_> {
    /// Returns and resets the longest audio gap of either side; `None` if one side never received audio.
    fn take_audio_gap(&self) -> Option<Duration> {
        let pauses = (self.caller.take_audio_gap(), self.phone.take_audio_gap());
        Some(pauses.0?.max(pauses.1?))
    }

    /// Whether both sides receive audio, now or a moment later.
    pub fn has_two_way_audio(&self) -> bool {
        let has_two_way_audio = || {
            Ok(self
                .take_audio_gap()
                .is_some_and(|pause| pause < AUDIO_CHECK_TIME))
        };
        wait_until("both to hear each other", LOST_AFTER, has_two_way_audio).is_ok()
    }

    /// Hangs up one side, and waits for the other's BYE; fails if the call was already gone.
    pub fn end(self, is_by_caller: bool) -> Result<()> {
        let Self { caller, phone } = self;
        if !is_by_caller {
            phone.hang_up()?;
            return caller.wait_bye(WAIT_TIMEOUT).map(drop);
        }
        let ended = phone.ended();
        caller.hang_up()?;
        wait_until("the phone to be told", WAIT_TIMEOUT, || {
            Ok(phone.ended() > ended)
        })
    }
}

/// Moves the role with `end`, and waits for each call to recover.
pub fn fail_over(
    talks: Vec<Conversation<'_>>,
    end: impl FnOnce() -> Result<()>,
) -> Result<AfterFailover<'_>> {
    for talk in &talks {
        talk.take_audio_gap();
    }
    let (ended, back) = thread::scope(|scope| {
        let waiting = talks.into_iter().map(|mut talk| {
            scope.spawn(move || talk.caller.wait_reinvite(LOST_AFTER).ok().map(|()| talk))
        });
        let waiting: Vec<_> = waiting.collect();
        let ended = end();
        let back = waiting.into_iter().map(thread::ScopedJoinHandle::join);
        (ended, back.flatten().flatten().collect::<Vec<_>>())
    });
    ended?;
    thread::sleep(AUDIO_CHECK_TIME);
    let pauses: Vec<_> = back.iter().map(Conversation::take_audio_gap).collect();
    let heard = back.into_iter().zip(pauses);
    let heard = heard.filter_map(|(talk, pause)| Some((talk, pause?)));
    let (talks, pauses) = heard.filter(|(talk, _)| talk.has_two_way_audio()).unzip();
    Ok(AfterFailover {
        conversations: talks,
        audio_gaps: pauses,
    })
}
