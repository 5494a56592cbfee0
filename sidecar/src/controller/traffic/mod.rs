//! The ways in which traffic follows the role. Each does nothing unless it is configured.
//!
//! - A Service: [`endpoints`] and [`endpoint_reconciler`].
//! - Floating addresses: [`vip_events`], [`link_down`], and [`new_addresses`] with its [`address_check`].
//! - A cloud's address: [`address_calls`] and [`address_reconciler`].
//! - For each of them, [`wait`] holds calls and trunks until the traffic has arrived.

pub(super) mod address_calls;
mod address_check;
pub(super) mod address_reconciler;
pub(super) mod endpoint_reconciler;
pub(super) mod endpoints;
pub(super) mod link_down;
mod new_addresses;
pub(super) mod vip_events;
pub(super) mod wait;

use std::time::Duration;

use pbx_core::{BootTime, Epoch};

use self::address_calls::AddressCalls;
use self::endpoints::Endpoints;
use self::vip_events::{VipState, Vips};
use self::wait::TrafficWait;
use super::context::Context;
use super::{Controller, earliest};
use crate::address_commands::{Answer, Verb};
use crate::config::ValidatedConfig;
use crate::kubernetes::KubeError;
use crate::kubernetes::endpoint_slice::{MoveOutcome, SliceClient, SliceView};

pub(crate) struct TrafficState {
    pub(crate) endpoints: Endpoints,
    pub(crate) vips: Vips,
    pub(crate) address: AddressCalls,
    pub(crate) wait: TrafficWait,
}

impl TrafficState {
    pub(crate) fn new(
        config: &ValidatedConfig,
        slice: Option<SliceClient>,
        vip: Option<VipState>,
    ) -> Self {
        Self {
            endpoints: Endpoints::new(config, slice),
            vips: Vips::new(vip, config.addresses.clone()),
            address: AddressCalls::new(config.commands.clone()),
            wait: TrafficWait::new(config.traffic_timeout()),
        }
    }

    /// This node serves: the traffic is to come here.
    pub(crate) fn acquire(&mut self, context: &Context, epoch: Epoch, resumes: bool) {
        self.vips.announce();
        self.address.on_serving(resumes);
        self.endpoints.on_serving(epoch, resumes);
        self.endpoints.tick(context);
    }

    pub(crate) fn release(&mut self) {
        self.vips.stop_announcing();
        self.address.on_demoted();
        self.endpoints.on_demoted();
    }

    /// Whether the phones' packets are known to miss this active.
    pub(crate) fn is_known_to_miss(&self, context: &Context) -> bool {
        let [elsewhere, _] = self.address.problems(context);
        !self.vips.is_ready() && !self.vips.serves_unfenced(context)
            || self.vips.has_no_route()
            || self.endpoints.problem().is_some()
            || elsewhere.is_some()
            || self.wait.problem(&context.config.node).is_some()
    }

    pub(crate) fn has_failed(&self) -> bool {
        !self.vips.is_ready() || self.endpoints.problem().is_some()
    }
}

/// The result of a task of this part.
pub enum TrafficEvent {
    /// The slice as a watch or a read shows it.
    Seen(SliceView),
    /// The supervisor's uncached read.
    Read(Option<SliceView>),
    /// The endpoint reconciler's uncached read, for this epoch.
    Verified(Epoch, Option<SliceView>),
    /// The traffic points here, or somebody with a newer epoch wrote first.
    Moved(Epoch, MoveOutcome, Duration),
    /// The traffic could not be moved.
    Failed(Epoch, KubeError),
    /// The command of `network.commands` with this number has ended.
    AddressAnswer(u64, Verb, Answer),
}

impl Controller {
    pub(super) fn on_traffic_event(&mut self, event: TrafficEvent) {
        let (context, endpoints) = (&self.context, &mut self.traffic.endpoints);
        match event {
            TrafficEvent::Seen(view) => endpoints.on_seen(context, view),
            TrafficEvent::Read(view) => {
                endpoints.on_read(context, &mut self.asterisk.supervisor, view);
            }
            TrafficEvent::Verified(epoch, view) => endpoints.on_verified(context, epoch, view),
            TrafficEvent::Moved(epoch, moved, took) => {
                endpoints.on_moved(
                    context,
                    &self.traffic.wait,
                    &mut self.history,
                    epoch,
                    moved,
                    took,
                );
            }
            TrafficEvent::Failed(epoch, error) => {
                if endpoints.on_failed(context, epoch, &error) {
                    self.hand_over_unreachable(epoch);
                }
            }
            TrafficEvent::AddressAnswer(call, verb, answer) => {
                self.on_address_answer(call, verb, answer);
            }
        }
    }

    pub(super) fn tick_new_addresses(&mut self) {
        let is_calm = !self.shutdown.is_started() && !self.switchover.is_moving();
        self.traffic.vips.tick_new_addresses(&self.context, is_calm);
    }

    pub(super) fn traffic_deadline(&self) -> Option<BootTime> {
        earliest([
            self.traffic.endpoints.next_deadline(),
            self.traffic.address.next_deadline(&self.context),
            self.traffic.wait.next_deadline(),
            self.traffic.vips.next_deadline(),
        ])
    }
}
