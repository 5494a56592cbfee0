//! What a phone's user can do, and the numbers of the dialplan in `asterisk/extensions.conf`.

/// The last digit of a phone's number.
pub type Phone = u8;
/// The phones 101 to 104.
pub(super) const PHONES: [Phone; 4] = [1, 2, 3, 4];
/// Each has a queue of its own. The second is a member by a Local channel.
pub(super) const AGENTS: [Phone; 2] = [1, 2];

/// What the phones 101 and 103 use. The others use UDP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Transport {
    /// UDP.
    Udp,
    /// TCP.
    Tcp,
    /// TLS.
    Tls,
}

impl Transport {
    pub(super) fn of(self, phone: Phone) -> Self {
        if phone % 2 == 1 { self } else { Self::Udp }
    }

    /// In a URI, and in pjsip.conf.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Udp => "udp",
            Self::Tcp => "tcp",
            Self::Tls => "tls",
        }
    }
}

/// An action of the phone that is named first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Places a call.
    Dial(Phone, Target),
    /// Answers the call that rings.
    Answer(Phone),
    /// Puts the other party on hold.
    Hold(Phone),
    /// Ends the hold.
    Resume(Phone),
    /// Places a second call while the first is on hold.
    Consult(Phone, Target),
    /// Connects the party on hold with the consulted one.
    AttendedTransfer(Phone),
    /// The same by a REFER in the newer call.
    TransferInConsultation(Phone),
    /// Sends the other party to a target.
    BlindTransfer(Phone, Target),
    /// Presses the conference's key for mute.
    ToggleMute(Phone),
    /// Presses the key at which the payment menu stops its recording, books a payment, and returns to the menu.
    Pay(Phone),
    /// The same, but the booking does not return before the phone has hung up.
    PayAndWait(Phone),
    /// Ends its call.
    HangUp(Phone),
}

impl Step {
    pub(super) fn phone(self) -> Phone {
        match self {
            Self::Dial(phone, _)
            | Self::Answer(phone)
            | Self::Hold(phone)
            | Self::Resume(phone)
            | Self::Consult(phone, _)
            | Self::AttendedTransfer(phone)
            | Self::TransferInConsultation(phone)
            | Self::BlindTransfer(phone, _)
            | Self::ToggleMute(phone)
            | Self::Pay(phone)
            | Self::PayAndWait(phone)
            | Self::HangUp(phone) => phone,
        }
    }

    pub(super) fn is_attended_transfer(self) -> bool {
        matches!(
            self,
            Self::AttendedTransfer(_) | Self::TransferInConsultation(_)
        )
    }

    pub(super) fn is_transfer(self) -> bool {
        matches!(self, Self::BlindTransfer(..)) || self.is_attended_transfer()
    }

    /// What the step dials.
    pub(super) fn target(self) -> Option<Target> {
        match self {
            Self::Dial(_, to) | Self::Consult(_, to) | Self::BlindTransfer(_, to) => Some(to),
            _ => None,
        }
    }
}

/// What a number leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// One phone.
    Extension(Phone, Route),
    /// Two phones, each behind Local channels. Recorded.
    RingGroup(Phone, Phone),
    /// The call that rings at this phone.
    Pickup(Phone),
    /// The queue of this agent. Recorded.
    Queue(Phone, Entry),
    /// The same queue, which does not answer before its agent does.
    FreeQueue(Phone),
    /// The conference.
    Conference(Role, Entry),
    /// The parking lot.
    Park,
    /// The same by the lot's own extension.
    ParkingExtension,
    /// The parked call.
    Unpark,
    /// The payment menu. Recorded until the first payment.
    Payment,
    /// A conference to which this phone is called, muted, and which ends with the caller.
    Page(Phone),
}

/// How the dialplan reaches a phone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// By Dial.
    Plain = 100,
    /// With `MixMonitor` on the caller's channel.
    Recorded = 110,
    /// Through two pairs of Local channels, of which the first records.
    FollowMe = 120,
    /// Through Local channels that Asterisk optimizes away.
    Forwarded = 130,
    /// After the caller has been answered.
    AnsweredFirst = 140,
}

/// How a caller enters a queue or the conference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    /// With the phone's own channel.
    Direct = 0,
    /// Behind Local channels.
    Local = 10,
}

/// What the dialplan makes of a member of the conference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// No option.
    Member = 500,
    /// `startmuted`.
    StartsMuted = 501,
    /// `marked`.
    Marked = 502,
    /// `wait_marked`.
    WaitsForMarked = 503,
}

impl Target {
    /// The number to dial.
    pub(super) fn number(self) -> u16 {
        match self {
            Self::Extension(phone, route) => route as u16 + u16::from(phone),
            Self::RingGroup(first, second) => 200 + u16::from(10 * first + second),
            Self::Pickup(phone) => 150 + u16::from(phone),
            Self::Queue(agent, entry) => 400 + entry as u16 + u16::from(agent),
            Self::FreeQueue(agent) => 420 + u16::from(agent),
            Self::Conference(role, entry) => role as u16 + entry as u16,
            Self::Park => 600,
            Self::ParkingExtension => 700,
            Self::Unpark => 701,
            Self::Payment => 800,
            Self::Page(phone) => 160 + u16::from(phone),
        }
    }

    /// Whether it makes Local channels that stay.
    pub(super) fn has_local_channels(self) -> bool {
        match self {
            Self::Extension(_, Route::FollowMe)
            | Self::RingGroup(..)
            | Self::Queue(_, Entry::Local)
            | Self::Conference(_, Entry::Local) => true,
            Self::Queue(agent, _) | Self::FreeQueue(agent) => agent == AGENTS[1],
            _ => false,
        }
    }
}
