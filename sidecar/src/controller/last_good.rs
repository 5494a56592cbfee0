//! The fallback at a start with files that Asterisk refuses: ask the peers for the configuration that they run, and failing that, use the one saved
//! in the Secret (`last_good_writer.rs`).

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use pbx_asterisk::config::{ConfigError, Snapshot, decompress, record_verified};
use pbx_asterisk::sip_readiness::SipReadiness;
use pbx_asterisk::supervisor::Phase;
use pbx_asterisk::{BuiltConfig, unpack_received};
use pbx_crds::last_good;
use pbx_crds::report::Problem;
use pbx_support::clock::coalescing_timer::sleep;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{spawn_blocking, spawn_local};

use super::{Controller, TaskEvent};
use crate::config::ValidatedConfig;
use crate::kubernetes::last_good as secret;
use crate::peer_streams::configuration::FetchReply;

/// Interval for asking the peers again while this node has no configuration.
const FETCH_RETRY: Duration = Duration::from_secs(3);

/// Exchanges configurations with the peers, through the peer streams.
pub struct LastGood {
    in_use: watch::Sender<Option<Arc<Snapshot>>>,
    fetch_requests: mpsc::Sender<FetchReply>,
    /// A request to the peers is pending.
    is_fetching: bool,
    /// The local build, which Asterisk partly refuses; used as a last resort.
    invalid_local: Option<BuiltConfig>,
}

/// A configuration from a peer or from the Secret.
pub struct FallbackConfig {
    /// Its origin, worded as the end of a message.
    from: String,
    pub(super) built_config: BuiltConfig,
}

impl LastGood {
    /// The network thread holds the other ends of these channels.
    pub fn new(
        in_use: watch::Sender<Option<Arc<Snapshot>>>,
        fetch_requests: mpsc::Sender<FetchReply>,
    ) -> Self {
        Self {
            in_use,
            fetch_requests,
            is_fetching: false,
            invalid_local: None,
        }
    }

    /// Whether the first start is still waiting for the peers' answer.
    pub(super) fn is_fetching(&self) -> bool {
        self.is_fetching
    }
}

impl Controller {
    /// The first configuration has a file that Asterisk would refuse, or cannot be built at all.
    pub(super) fn fetch_last_good(&mut self, invalid_local: Option<BuiltConfig>) {
        self.channels.last_good.invalid_local = invalid_local;
        self.fetch_from_peers(Duration::ZERO);
    }

    fn fetch_from_peers(&mut self, wait: Duration) {
        self.channels.last_good.is_fetching = true;
        let (config, task_events) = (self.config.clone(), self.task_events.clone());
        let of_peers = self.config_of_peers();
        spawn_local(async move {
            sleep(wait).await;
            let fallback = match of_peers.await {
                None if config.resource_namespace().is_some() => saved(&config).await,
                fallback => fallback,
            };
            let _ = task_events
                .send(TaskEvent::LastGood(fallback.map(Box::new)))
                .await;
        });
    }

    /// Fetches the configuration of the first peer that offers one.
    pub(super) fn config_of_peers(&self) -> impl Future<Output = Option<FallbackConfig>> + use<> {
        let fetch_requests = self.channels.last_good.fetch_requests.clone();
        let config = self.config.clone();
        async move {
            let (reply, answer) = oneshot::channel();
            let _ = fetch_requests.send(reply).await;
            let (seat, bundle) = answer.await.ok()??;
            let unpacked = unpack_received(&config.asterisk_settings(), bundle).await;
            let unpacked = unpacked.inspect_err(|error: &ConfigError| {
                tracing::warn!(seat, %error, "a peer's configuration cannot be used");
            });
            Some(FallbackConfig {
                from: format!("of {}", config.names[seat]),
                built_config: unpacked.ok()?,
            })
        }
    }

    /// Handles the result of the search for a last good configuration.
    pub(super) fn on_last_good(&mut self, fallback: Option<FallbackConfig>) {
        self.channels.last_good.is_fetching = false;
        let invalid_local = self.channels.last_good.invalid_local.take();
        if self.asterisk_config.current().is_some() {
            // The files were fixed meanwhile.
            return;
        }
        match (fallback, invalid_local) {
            (Some(fallback), invalid_local) => {
                let hash = &fallback.built_config.snapshot.hash;
                tracing::warn!(
                    hash,
                    from = fallback.from,
                    "the user's files are refused: Asterisk starts with the last good configuration"
                );
                let refused = invalid_local
                    .as_ref()
                    .and_then(|one| one.snapshot.invalid_files.first());
                let why = match (refused, self.asterisk_config.problem()) {
                    (Some(refused), _) => &refused.why,
                    (None, Some(problem)) => &problem.message,
                    (None, None) => "the files are refused",
                };
                let problem = Problem {
                    reason: "ConfigRejected".into(),
                    message: format!(
                        "{why}; until that is mended, {} runs with the last good configuration, {hash} {}",
                        self.config.node, fallback.from
                    ),
                };
                self.load_checks.trust_config();
                self.set_initial_config(fallback.built_config, Some(problem));
            }
            (None, Some(invalid_local)) => self.set_initial_config(invalid_local, None),
            (None, None) => self.fetch_from_peers(FETCH_RETRY),
        }
    }

    /// The running configuration, if Asterisk lacks no transport or module and refuses none of the files.
    pub(super) fn good_configuration(&self) -> Option<&BuiltConfig> {
        let is_good = self.supervisor.phase() == Phase::Booted
            && self.serving.sip_readiness() == SipReadiness::Complete
            && self.load_checks.is_config_trusted();
        let built_config = self.asterisk_config.settled().filter(|_| is_good)?;
        built_config
            .snapshot
            .invalid_files
            .is_empty()
            .then_some(built_config)
    }

    /// Publishes to the network thread the snapshot that this node can offer to a peer.
    pub(super) fn offer_configuration(&self) {
        let Some(built_config) = self.good_configuration() else {
            return;
        };
        let snapshot = &built_config.snapshot;
        self.channels.last_good.in_use.send_if_modified(|known| {
            let is_new = known
                .as_ref()
                .is_none_or(|known| known.hash != snapshot.hash);
            if is_new {
                if let Err(error) = record_verified(snapshot) {
                    tracing::warn!(%error, "cannot record the configuration in use: a restarted sidecar would apply changed files without a trial");
                }
                *known = Some(Arc::new(snapshot.clone()));
            }
            is_new
        });
    }
}

/// The configuration saved in the Secret.
async fn saved(config: &ValidatedConfig) -> Option<FallbackConfig> {
    let reading = spawn_blocking(|| {
        let saved = secret::read(Path::new(last_good::DIR))?;
        Some((decompress(&saved.packed), saved.saved_at))
    });
    let (bundle, at) = reading.await.expect("reading a Secret does not panic")?;
    let unpacked = match bundle {
        Ok(bundle) => unpack_received(&config.asterisk_settings(), bundle).await,
        Err(error) => Err(error),
    };
    let built_config = unpacked.inspect_err(|error| {
        tracing::warn!(%error, "cannot use the saved last good configuration");
    });
    Some(FallbackConfig {
        from: describe_saved(&last_good::name(&config.file.cluster), at, Timestamp::now()),
        built_config: built_config.ok()?,
    })
}

/// Describes the saved configuration. Its age is computed once, at this start: an age that kept changing would cause a status write every hour.
fn describe_saved(secret: &str, at: Timestamp, now: Timestamp) -> String {
    let minutes = now.duration_since(at).as_mins().max(0);
    let age = match minutes {
        0..120 => format!("{minutes} minutes"),
        120..2880 => format!("{} hours", minutes / 60),
        _ => format!("{} days", minutes / 1440),
    };
    let at = at.strftime("%Y-%m-%d %H:%M UTC");
    format!("of the Secret {secret}, kept at {at} ({age} before this start)")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn description_includes_age_of_saved_config() {
        let describe = |now: &str| {
            let at = "2026-12-01T08:00:30Z".parse().unwrap();
            describe_saved("office-last-good", at, now.parse().unwrap())
        };
        for (now, age) in [
            ("2026-12-01T08:00:00Z", "(0 minutes before"),
            ("2026-12-01T09:59:00Z", "(118 minutes before"),
            ("2026-12-02T08:00:30Z", "(24 hours before"),
            ("2026-12-21T09:00:00Z", "(20 days before"),
        ] {
            assert!(describe(now).contains(age), "{}", describe(now));
            assert!(describe(now).contains("at 2026-12-01 08:00 UTC"));
        }
    }
}
