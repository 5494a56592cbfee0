//! A call through Local channels, with the state of each channel by itself. Pure.
//!
//! ```text
//! first phone ── bridge ── Local | Local ── bridge ── Local | Local ── bridge ── second phone
//!    place 0                 1       2                  3       4      or the application of the last half
//! ```
//!
//! The first phone's snapshot carries the whole chain, so that it is replicated in one piece. Beside it, each phone's snapshot is merged with those of the
//! Local channels that stand for it. Earlier releases go by that, and so does a call that comes back in another shape, such as a consultation.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::redial::{Destination, Party, Redial};
use crate::snapshot::{ChannelSnapshot, MAX_SNAPSHOT_BYTES};

/// Two phones and five pairs.
const MAX_CHANNELS: usize = 12;

/// A channel of a chain, as it is replicated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ChainChannel {
    /// The places, among the merged snapshot's variables, of those that this channel has too. Most are inherited.
    shared: Vec<u16>,
    /// Without those.
    pub(crate) rest: ChannelSnapshot,
}

impl ChannelSnapshot {
    /// Adds the call's channels in their order, unless they are too many or too large.
    pub fn set_chain(&mut self, channels: Vec<Self>) {
        if channels.len() > MAX_CHANNELS {
            return;
        }
        for mut rest in channels {
            let mut shared = Vec::new();
            // Writes to functions keep their order.
            rest.variables.retain(|variable| {
                let place = self.variables.iter().position(|it| it == variable);
                let place = place.and_then(|it| u16::try_from(it).ok());
                let place = place.filter(|_| !variable.0.ends_with(')'));
                shared.extend(place);
                place.is_none()
            });
            self.chain.push(ChainChannel { shared, rest });
        }
        if self.size() > MAX_SNAPSHOT_BYTES {
            self.chain = Vec::new();
        }
    }

    /// What [`Self::set_chain`] has added.
    pub fn chain_channels(&self) -> Vec<Self> {
        let whole = self.chain.iter().map(|ChainChannel { shared, rest }| {
            let shared = shared
                .iter()
                .filter_map(|at| self.variables.get(usize::from(*at)));
            let mut channel = rest.clone();
            channel.variables.splice(..0, shared.cloned());
            channel
        });
        whole.collect()
    }

    /// Whether it is one half of a Local channel.
    pub fn is_local(&self) -> bool {
        self.channel.starts_with("Local/")
    }
}

impl Redial {
    /// Gives each channel its own state, if the call comes back in the shape of its chain.
    pub fn unfold_chain(&mut self) {
        let Some(merged) = self.first.snapshot.clone() else {
            return;
        };
        let mut channels = merged.chain_channels();
        let [_, _, .., last] = &channels[..] else {
            return;
        };
        let is_same_shape = match &self.destination {
            Destination::Partner(partner) => {
                let partner = partner.snapshot.as_ref();
                channels.len().is_multiple_of(2)
                    && partner.is_some_and(|it| it.unique_id == last.unique_id)
            }
            Destination::Application(_) => !channels.len().is_multiple_of(2),
            _ => false,
        };
        if !is_same_shape || self.held_channel_id.is_some() {
            return;
        }
        self.merged = Some(Box::new(self.clone()));
        self.originated = originated_place(&channels);
        for (bridge, [near, far]) in channels.as_chunks_mut().0.iter_mut().enumerate() {
            if bridge * 2 < self.originated {
                prepare_dial(far, near, &merged);
            } else {
                prepare_dial(near, far, &merged);
            }
        }
        let mut channels = channels.into_iter().map(Arc::new);
        self.first.snapshot = channels.next();
        if let Destination::Partner(partner) = &mut self.destination {
            partner.snapshot = channels.next_back();
        }
        let party = |snapshot| Party {
            snapshot: Some(snapshot),
            answered_at: self.first.answered_at,
            ..Party::default()
        };
        self.local_channels = channels.map(party).collect();
    }

    /// The channels to make, by their places.
    pub fn parties(&self) -> impl Iterator<Item = &Party> {
        let first = std::iter::once(&self.first);
        first.chain(&self.local_channels).chain(self.partner())
    }
}

/// Each channel dials whom it has dialled before, so that it has the same call record. After a click-to-call, or a transfer by the caller, both halves
/// of one pair run a dialplan. That pair is made first.
fn originated_place(channels: &[ChannelSnapshot]) -> usize {
    let bridges = channels[..channels.len() - 1].as_chunks().0.iter();
    bridges
        .take_while(|[near, far]| near.step.is_none() && far.step.is_some())
        .count()
        * 2
}

/// After an attended transfer both may have run a dialplan, or neither.
fn prepare_dial(
    caller: &mut ChannelSnapshot,
    dialled: &mut ChannelSnapshot,
    merged: &ChannelSnapshot,
) {
    dialled.is_complete &= std::mem::take(&mut dialled.frames).is_empty();
    let limits = [caller.time_limit.take(), dialled.time_limit.take()];
    caller.time_limit = limits.into_iter().flatten().min_by_key(|it| it.ends_at_ms);
    for other in [&dialled.extension, &merged.extension] {
        if caller.extension.is_empty() {
            caller.extension.clone_from(other);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leg::Leg;
    use crate::snapshot::DialplanStep;

    /// A letter for each channel: `d` runs a dialplan.
    fn channels(letters: &str) -> Vec<ChannelSnapshot> {
        let channel = |(place, letter): (usize, char)| ChannelSnapshot {
            unique_id: place.to_string().into(),
            step: (letter == 'd').then(DialplanStep::default),
            variables: vec![
                ("__ALL".into(), "inherited".into()),
                ("OWN".into(), place.to_string().into()),
            ],
            ..ChannelSnapshot::default()
        };
        letters.chars().enumerate().map(channel).collect()
    }

    fn merged(channels: &[ChannelSnapshot]) -> ChannelSnapshot {
        let mut merged = channels[0].clone();
        merged.set_chain(channels.to_vec());
        merged
    }

    #[test]
    fn an_inherited_variable_is_sent_once() {
        let text = serde_json::to_string(&merged(&channels("d-d-"))).unwrap();
        assert_eq!(text.matches("inherited").count(), 1);
        let read: ChannelSnapshot = serde_json::from_str(&text).unwrap();
        assert_eq!(read.chain_channels(), channels("d-d-"));
    }

    #[test]
    fn a_chain_that_is_too_large_or_too_long_is_left_out() {
        let mut large = channels("d-d-");
        large[2].variables[1].1 = "x".repeat(MAX_SNAPSHOT_BYTES).into();
        for channels in [large, channels(&"d-".repeat(7))] {
            assert_eq!(merged(&channels).chain, []);
        }
    }

    #[test]
    fn the_pair_whose_halves_have_both_dialled_is_made_first() {
        for (letters, place) in [
            ("d-d-", 0),
            ("d-d", 0),
            ("-dd-", 2),
            ("-d-dd", 4),
            ("-d-", 2),
            ("ddd-", 0),
            ("-d-d", 2),
        ] {
            assert_eq!(originated_place(&channels(letters)), place, "{letters}");
        }
    }

    #[test]
    fn a_call_that_comes_back_with_another_partner_stays_merged() {
        let (all, address) = (channels("d-d-"), "192.0.2.1:5060".parse().unwrap());
        let party = |snapshot: &ChannelSnapshot| Party {
            snapshot: Some(Arc::new(snapshot.clone())),
            ..Party::default()
        };
        for (partner, halves) in [(3, 2), (1, 0)] {
            let destination = Destination::Partner(party(&all[partner]).into());
            let mut redial = Redial {
                first: party(&merged(&all)),
                ..Redial::without_state(
                    &Leg::new("1", address, address),
                    Party::default(),
                    destination,
                )
            };
            redial.unfold_chain();
            assert_eq!(redial.local_channels.len(), halves);
        }
    }
}
