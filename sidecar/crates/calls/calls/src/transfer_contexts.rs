//! Has a recovered channel's transfers looked up where the old channel's would have been.
//!
//! Without `TRANSFER_CONTEXT`, Asterisk looks a REFER up in the endpoint's context, and a transfer by keys in the channel's, which is now the sidecar's.
//! The variable decides both. So it names the endpoint's context, and for a moment after each key that of the channel's step.

use std::collections::BTreeMap;
use std::time::Duration;

use pbx_asterisk::ami_client::{Ami, AmiError};
use tokio::time::{Instant, sleep_until};

use crate::channels::Channels;
use crate::dialplan::{ENDPOINT_CONTEXT, TRANSFER_CONTEXT};
use crate::{inquiries, originate};

/// Longer than a key is held. Asterisk reads the variable at the end of a feature's last key.
const KEY_TIME: Duration = Duration::from_secs(2);

/// The channels whose variable is changed, each with its endpoint's context and the time at which it gets that back.
#[derive(Default)]
pub struct TransferContexts(BTreeMap<Box<str>, (Box<str>, Instant)>);

impl TransferContexts {
    pub async fn on_key(
        &mut self,
        ami: &Ami,
        channels: &mut Channels,
        channel: Box<str>,
        context: &str,
    ) -> Result<(), AmiError> {
        let until = Instant::now() + KEY_TIME;
        if let Some((_, reset_at)) = self.0.get_mut(&channel) {
            *reset_at = until;
            return Ok(());
        }
        // A channel lacks that if the dialplan has a global variable, or if it could not transfer by keys.
        let of_endpoint = inquiries::variable(ami, &channel, ENDPOINT_CONTEXT).await?;
        if let Some(of_endpoint) = of_endpoint.filter(|it| **it != *context) {
            self.0.insert(channel.clone(), (of_endpoint, until));
            set(ami, channels, &channel, context).await?;
        }
        Ok(())
    }

    /// Waits until [`Self::reset`] has anything to do.
    pub async fn due(&self) {
        match self.0.values().map(|(_, at)| *at).min() {
            Some(at) => sleep_until(at).await,
            None => std::future::pending().await,
        }
    }

    pub async fn reset(&mut self, ami: &Ami, channels: &mut Channels) -> Result<(), AmiError> {
        let now = Instant::now();
        let due: Vec<_> = self.0.extract_if(.., |_, (_, at)| *at <= now).collect();
        for (channel, (context, _)) in due {
            if !channels.has_transfer_context(&channel) {
                set(ami, channels, &channel, &context).await?;
            }
        }
        Ok(())
    }
}

async fn set(
    ami: &Ami,
    channels: &mut Channels,
    channel: &str,
    context: &str,
) -> Result<(), AmiError> {
    channels.expect_own_transfer_context(channel);
    originate::set_variable(ami, channel, TRANSFER_CONTEXT, context).await
}
