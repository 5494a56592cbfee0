//! What is known of the cluster when a move is planned.

use pbx_crds::copies::CopyStatus;

use crate::rule::OnCalls;

/// The active, its standbys and its calls.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// This node serves, and its Asterisk is fully booted.
    pub is_serving: bool,
    /// Maintenance.
    pub is_paused: bool,
    /// Another move is under way.
    pub is_busy: bool,
    /// That move only waits for calls, by this rule.
    pub waiting: Option<OnCalls>,
    /// This node's health is Critical or worse.
    pub is_sick: bool,
    /// Why Drain would lose the calls: floating addresses take their traffic to the successor.
    pub drain_blocker: Option<String>,
    /// Phones or trunks use `chan_sip`, whose calls Move would cut.
    pub uses_chan_sip: bool,
    /// The other nodes, the best first. A server that only votes is among them only while it is off.
    pub standbys: Vec<Standby>,
    /// What each strategy would do to the calls.
    pub calls: Calls,
}

/// Another node.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Standby {
    /// Its seat.
    pub seat: usize,
    /// Its name.
    pub name: String,
    /// It could take over.
    pub is_ready: bool,
    /// Its health is Critical or worse.
    pub is_sick: bool,
    /// Its pod is about to be deleted, or its machine gets no traffic.
    pub is_avoided: bool,
    /// As far as is known, it could take the address (`network.commands`).
    pub can_take_address: bool,
    /// It runs another release than the active.
    pub has_other_release: bool,
    /// What it should have, and does not have all of.
    pub missing: Vec<Missing>,
}

/// One kind of data that a standby lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missing {
    /// As in the status: `voicemail`, `mariadb`.
    pub name: String,
    /// A service keeps it. Two histories of such data are not merged later.
    pub is_of_service: bool,
}

impl Missing {
    /// Of a standby that reports these `copies`.
    pub fn of(copies: &[CopyStatus], is_service: impl Fn(&str) -> bool) -> Vec<Self> {
        let lacking = copies.iter().filter(|copy| copy.is_lacking());
        let missing = lacking.map(|copy| Self {
            name: copy.name.clone(),
            is_of_service: is_service(&copy.name),
        });
        missing.collect()
    }
}

/// The active's calls. They are counted only once a move has begun, so the default stands for none.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Calls {
    /// A call was recovered in part: with Drain some of its legs would move, and the others stay.
    pub drain_splits_one: bool,
    /// A call is in an ARI application. With Drain its program would follow the role, and leave the call behind.
    pub has_application: bool,
    /// A call cannot be recovered, or not for its ARI application.
    pub move_cuts_one: bool,
    /// A call is not answered yet, is muted, recorded or billed in a database, or has a channel that is not recovered. Move would cut or change it.
    pub move_disturbs_one: bool,
    /// Asterisk refuses AMI, so what is known of its calls has grown old.
    pub are_outdated: bool,
}
