//! The fallback at a start with files that Asterisk refuses: ask the peers for the configuration that they run, and failing that, use the one saved
//! in the Secret (`last_good_writer.rs`), or on a server the last good version of its managed folder.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use pbx_asterisk::{BuiltConfig, unpack_received};
use pbx_asterisk_config::{ConfigError, Snapshot, decompress, record_verified};
use pbx_crds::Reason;
use pbx_crds::last_good;
use pbx_crds::report::Problem;
use pbx_support::clock::coalescing_timer::sleep;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;

use super::ConfigurationEvent;
use super::state::ConfigState;
use crate::config::ValidatedConfig;
use crate::controller::TaskEvent;
use crate::controller::context::Context;
use crate::kubernetes::last_good as secret;

/// Interval for asking the peers again while this node has no configuration.
const FETCH_RETRY: Duration = Duration::from_secs(3);

/// The search for a first configuration.
#[derive(Default)]
pub(crate) struct LastGood {
    /// A request to the peers is pending.
    is_fetching: bool,
    /// The local build, which Asterisk partly refuses or which has no SIP; used as a last resort.
    invalid_local: Option<BuiltConfig>,
}

/// A configuration from a peer or from the Secret.
pub struct FallbackConfig {
    /// Its origin, worded as the end of a message.
    from: String,
    pub(crate) built_config: BuiltConfig,
}

impl LastGood {
    /// Whether the first start is still waiting for the peers' answer.
    pub(super) fn is_fetching(&self) -> bool {
        self.is_fetching
    }

    /// The first configuration has a file that Asterisk would refuse, has no SIP, or cannot be built at all.
    pub(crate) fn fetch(&mut self, context: &Context, invalid_local: Option<BuiltConfig>) {
        self.invalid_local = invalid_local;
        self.fetch_from_peers(context, Duration::ZERO);
    }

    fn fetch_from_peers(&mut self, context: &Context, wait: Duration) {
        self.is_fetching = true;
        let config = context.config.clone();
        let of_peers = config_of_peers(context);
        context.spawn(async move {
            sleep(wait).await;
            let fallback = match of_peers.await {
                None if config.resource_namespace().is_some() => saved(&config).await,
                None => on_disk(&config).await,
                fallback => fallback,
            };
            TaskEvent::Configuration(ConfigurationEvent::LastGood(fallback.map(Box::new)))
        });
    }

    /// Handles the result of the search for a last good configuration. Returns the one to start with, and for a fallback what is wrong with the user's files.
    pub(crate) fn on_fetched(
        &mut self,
        context: &Context,
        configs: &ConfigState,
        fallback: Option<FallbackConfig>,
    ) -> Option<(BuiltConfig, Option<Problem>)> {
        self.is_fetching = false;
        let invalid_local = self.invalid_local.take();
        if configs.current().is_some() {
            // The files were fixed meanwhile.
            return None;
        }
        let refusal = invalid_local
            .as_ref()
            .zip(fallback.as_ref())
            .map(|(own, other)| {
                let invalid = own.snapshot.invalid_files.first().map(|it| it.why.clone());
                invalid.or_else(|| {
                    own.snapshot
                        .listener_loss(&other.built_config.snapshot, configs.service_ports())
                })
            });
        // The others have no SIP either. The files are built again, since their snapshot has made room for the fallback.
        if refusal == Some(None)
            && let Ok(own) = pbx_asterisk::configure(&context.config.asterisk_settings())
        {
            return Some((own, None));
        }
        match (fallback, invalid_local) {
            (Some(fallback), _) => {
                let hash = &fallback.built_config.snapshot.hash;
                tracing::warn!(
                    hash,
                    from = fallback.from,
                    "the user's files are refused: Asterisk starts with the last good configuration"
                );
                let refusal = refusal.flatten();
                let why = match (&refusal, configs.problem()) {
                    (Some(why), _) => why,
                    (None, Some(problem)) => &problem.message,
                    (None, None) => "the files are refused",
                };
                let is_joining = configs
                    .problem()
                    .is_some_and(|it| it.reason == Reason::ConfigWaiting);
                let problem = Problem {
                    reason: if is_joining {
                        Reason::ConfigWaiting
                    } else {
                        Reason::ConfigRejected
                    },
                    message: format!(
                        "{why}; until that is mended, {} runs with the last good configuration, {hash} {}",
                        context.config.node, fallback.from
                    ),
                };
                Some((fallback.built_config, Some(problem)))
            }
            (None, Some(invalid_local)) => Some((invalid_local, None)),
            (None, None) => {
                self.fetch_from_peers(context, FETCH_RETRY);
                None
            }
        }
    }
}

/// Fetches the configuration of the first peer that offers one.
pub(super) fn config_of_peers(
    context: &Context,
) -> impl Future<Output = Option<FallbackConfig>> + use<> {
    let fetch_requests = context.channels.configuration.fetches.clone();
    let config = context.config.clone();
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

/// Publishes to the network thread the snapshot that this node can offer to a peer.
pub(crate) fn offer_configuration(context: &Context, good: Option<&BuiltConfig>) {
    let Some(built_config) = good else {
        return;
    };
    let snapshot = &built_config.snapshot;
    context.channels.configuration.in_use.send_if_modified(|known| {
            let is_new = known.as_ref().is_none_or(|known| known.hash != snapshot.hash);
            if is_new {
                if let Err(error) = record_verified(snapshot) {
                    tracing::warn!(%error, "cannot record the configuration in use: a restarted sidecar would apply changed files without a trial");
                }
                *known = Some(Arc::new(snapshot.clone()));
            }
            is_new
        });
}

/// The last good configuration that this node has by itself, if the user's files have changed since. They may have been refused, which a restart
/// forgets. This makes room for it on the disk, so `built` is to be built again.
pub(super) fn before_untried_files(
    config: &ValidatedConfig,
    built: &Snapshot,
) -> Option<BuiltConfig> {
    let settings = config.asterisk_settings();
    if built.skips_trial {
        return None;
    }
    if config.resource_namespace().is_none() {
        let is_untried = pbx_asterisk::has_untried_version(&settings.asterisk);
        return is_untried.then(|| pbx_asterisk::configure_last_good(&settings))?;
    }
    // Another release or image gives the same files another hash.
    let saved = secret::read(Path::new(last_good::DIR))?;
    if saved.hash == built.hash || saved.files_digest? == built.files_digest {
        return None;
    }
    pbx_asterisk::unpack(&settings, &decompress(&saved.packed).ok()?).ok()
}

/// The last good version of `asterisk.managedDir`.
async fn on_disk(config: &ValidatedConfig) -> Option<FallbackConfig> {
    let settings = config.asterisk_settings();
    let built = spawn_blocking(move || pbx_asterisk::configure_last_good(&settings));
    Some(FallbackConfig {
        from: "of an earlier version (pbxctl versions)".into(),
        built_config: built
            .await
            .expect("building a configuration does not panic")?,
    })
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
