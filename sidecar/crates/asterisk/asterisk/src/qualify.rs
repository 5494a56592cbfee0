//! Qualifying (OPTIONS) after a promotion. Asterisk calls no contact that it found unreachable, and a standby's requests fail behind the fence.
//!
//! So a standby's copy of the files qualifies nothing (`config/src/reading/contacts.rs`), and trunks can be called at the promotion without any action. Here
//! qualifying is turned on again for static contacts; `pbx-replication` does that for registered ones.

use std::time::Duration;

use pbx_asterisk_config::{ConfigError, Snapshot, StaticAors};
use pbx_crds::cluster::TrunkPolicy;
use pbx_crds::error_chain::chain;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::ami_client::{Ami, AmiError, Message};
use super::{BootedAsterisk, BuiltConfig, RELOAD_ACTION_TIMEOUT};

const RETRY_DELAY: Duration = Duration::from_secs(10);
/// Interval between qualifying two AORs: each endpoint has no state until its contact responds.
pub const QUALIFY_INTERVAL: Duration = Duration::from_millis(20);
/// A little more than the default `qualify_timeout`, after which a request from before the promotion marks its contact unreachable again.
const QUALIFY_TIMEOUT: Duration = Duration::from_millis(3200);

/// How long after a promotion qualifying begins. A phone's router may close a few seconds after an OPTIONS was due, but the recovery of calls needs the
/// processor first, and the reload for many AORs takes much of it.
pub fn qualify_delay(aors: usize) -> Duration {
    Duration::from_millis(1000 + aors.min(9000) as u64)
}

impl BuiltConfig {
    /// Has the Asterisk that has just begun to serve qualify its static contacts. Ends with that Asterisk.
    pub async fn qualify_static_contacts(self, booted: BootedAsterisk, trunks: TrunkPolicy) {
        let has_standby_qualified =
            trunks == TrunkPolicy::Untouched || self.snapshot.databases.standby_has_stored_aors;
        if has_standby_qualified && let Err(error) = self.qualify_unavailable().await {
            tracing::warn!(%error, "trunks may be unavailable until their next qualify");
        }
        if self.snapshot.contacts.unqualified_aors.is_empty() {
            return;
        }
        sleep(qualify_delay(self.snapshot.contacts.unqualified_aors.len())).await;
        let aors = self.read(pbx_asterisk_config::static_aors).await;
        while !aors.is_empty() {
            if let Err(AmiError::Lost { .. }) = booted.ami.action("Ping", &[]).await {
                return;
            }
            let Err(error) = self.resume_qualifying(&aors).await else {
                return tracing::info!(aors = aors.len(), "static contacts are qualified");
            };
            tracing::warn!(%error, "static contacts are not qualified yet");
            sleep(RETRY_DELAY).await;
        }
    }

    /// Has Asterisk read PJSIP's files again, and leave the states of the phones as they are.
    pub async fn reload_aors(&self) -> Result<(), AmiError> {
        self.run_reload(reload_aors).await
    }

    async fn resume_qualifying(&self, aors: &StaticAors) -> Result<(), AmiError> {
        self.reload_aors().await?;
        let ami = self.connect_without_events(RELOAD_ACTION_TIMEOUT).await?;
        for (aor, endpoint) in aors {
            qualify_aor(&ami, aor, endpoint.as_deref()).await?;
            sleep(QUALIFY_INTERVAL).await;
        }
        Ok(())
    }

    /// Asks the contacts that the standby found unreachable, at once and when its last requests have timed out.
    async fn qualify_unavailable(&self) -> Result<(), AmiError> {
        let ami = self.connect_without_events(RELOAD_ACTION_TIMEOUT).await?;
        for pause in [Duration::ZERO, QUALIFY_TIMEOUT] {
            sleep(pause).await;
            let endpoints = match ami.action("PJSIPShowEndpoints", &[]).await {
                // There are none.
                Err(AmiError::Refused { .. }) => return Ok(()),
                answer => answer?.entries,
            };
            for endpoint in endpoints.iter().filter_map(unavailable_with_contact) {
                send_if_known(&ami, "PJSIPQualify", ("Endpoint", endpoint)).await?;
            }
        }
        Ok(())
    }

    /// Reads the snapshot on a blocking thread: its files may be large.
    pub(crate) async fn read<T: Default + Send + 'static>(
        &self,
        read: fn(&Snapshot) -> Result<T, ConfigError>,
    ) -> T {
        let snapshot = self.snapshot.clone();
        let found = spawn_blocking(move || read(&snapshot)).await;
        let found = found.expect("reading a snapshot does not panic");
        found.unwrap_or_else(|error| {
            tracing::warn!(error = %chain(&error), "cannot read the configuration in use");
            T::default()
        })
    }
}

/// Reloads the module that reads AORs without notifying observers; a notification would reset the state of all phones at once.
pub(crate) async fn reload_aors(ami: &Ami) -> Result<(), AmiError> {
    match ami.reload_modules(&["res_pjsip_config_wizard.so"]).await {
        Err(error @ AmiError::Refused { .. }) if !error.is_reload_under_way() => {
            ami.reload_modules(&["res_pjsip.so"]).await
        }
        answer => answer,
    }
}

/// Applies an AOR's `qualify_frequency`, and asks its contacts at once through one of its endpoints. Asterisk refreshes only this AOR.
pub async fn qualify_aor(ami: &Ami, aor: &str, endpoint: Option<&str>) -> Result<(), AmiError> {
    let command = format!("pjsip reload qualify aor {}", pbx_syntax::cli_word(aor));
    send_if_known(ami, "Command", ("Command", &command)).await?;
    match endpoint {
        Some(endpoint) => send_if_known(ami, "PJSIPQualify", ("Endpoint", endpoint)).await,
        None => Ok(()),
    }
}

/// An object that has gone meanwhile is not an error.
async fn send_if_known(ami: &Ami, action: &str, header: (&str, &str)) -> Result<(), AmiError> {
    match ami.action(action, &[header]).await {
        Err(AmiError::Refused { message, .. }) => {
            tracing::debug!(action, why = message, "cannot qualify contacts");
            Ok(())
        }
        answer => answer.map(drop),
    }
}

fn unavailable_with_contact(endpoint: &Message) -> Option<&str> {
    let has_contact = endpoint.get("Contacts").is_some_and(|all| !all.is_empty());
    let is_unavailable = endpoint.get("DeviceState") == Some("Unavailable");
    endpoint
        .get("ObjectName")
        .filter(|_| has_contact && is_unavailable)
}
