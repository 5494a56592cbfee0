//! The fallback at a start with files that Asterisk refuses: ask the peers for the configuration that they run, and failing that, use the one saved
//! in the Secret (`last_good_writer.rs`), or on a server the last good version of its managed folder.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use jiff::Timestamp;
use pbx_asterisk::{BuiltConfig, Settings};
use pbx_asterisk_config::{ConfigError, decompress, record_verified};
use pbx_crds::last_good;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;

use super::Change;
use crate::config::ValidatedConfig;
use crate::controller::context::Context;
use crate::kubernetes::last_good as secret;
use crate::peer_streams::configuration::Fetch;

/// Finds and builds configurations that have served. Only the owner of the snapshots has one.
pub(super) struct LastGood {
    config: Arc<ValidatedConfig>,
    fetches: mpsc::Sender<Fetch>,
}

pub(super) struct Found {
    /// Its origin, worded as the end of a message.
    pub(super) from: String,
    pub(super) config: BuiltConfig,
}

impl LastGood {
    pub(super) fn new(context: &Context) -> Self {
        Self {
            config: context.config.clone(),
            fetches: context.channels.configuration.fetches.clone(),
        }
    }

    pub(super) fn node(&self) -> &str {
        &self.config.node
    }

    /// A peer's configuration, or else the one that this node has by itself.
    pub(super) async fn find(&self) -> Option<Found> {
        match self.of_peers(None).await {
            None => self.own(|_, _| true).await,
            found => found,
        }
    }

    /// The configuration of the peer with that seat, or of the first that offers one.
    pub(super) async fn of_peers(&self, seat: Option<usize>) -> Option<Found> {
        let (reply, answer) = oneshot::channel();
        let _ = self.fetches.send(Fetch { seat, reply }).await;
        let (seat, bundle) = answer.await.ok()??;
        let from = format!("of {}", self.config.names[seat]);
        self.build(move |settings| usable(from, pbx_asterisk::unpack(settings, &bundle)))
            .await
    }

    /// The one that this node has by itself, if the user's files have changed since. They may have been refused, which a restart forgets.
    pub(super) async fn before_untried_files(&self, own: &BuiltConfig) -> Option<Found> {
        let own = Some(&own.snapshot).filter(|it| !it.skips_trial)?;
        let (hash, digest) = (own.hash.clone(), own.files_digest.clone());
        self.own(move |settings, saved| match saved {
            None => pbx_asterisk::has_untried_version(&settings.asterisk),
            // Another release or image gives the same files another hash.
            Some(saved) => {
                saved.hash != hash && (saved.files_digest.as_ref()).is_some_and(|it| *it != digest)
            }
        })
        .await
    }

    /// In a pod that of the Secret, and on a server the last good version of `asterisk.managedDir`.
    async fn own(
        &self,
        is_wanted: impl FnOnce(&Settings, Option<&secret::SavedConfig>) -> bool + Send + 'static,
    ) -> Option<Found> {
        let secret_name =
            (self.config.resource_namespace()).map(|_| last_good::name(&self.config.file.cluster));
        self.build(move |settings| {
            let Some(name) = secret_name else {
                let is_wanted = is_wanted(settings, None);
                return Some(Found {
                    from: "of an earlier version (pbxctl versions)".into(),
                    config: is_wanted.then(|| pbx_asterisk::configure_last_good(settings))??,
                });
            };
            let saved = secret::read(Path::new(last_good::DIR));
            let saved = saved.filter(|it| is_wanted(settings, Some(it)))?;
            let config =
                decompress(&saved.packed).and_then(|it| pbx_asterisk::unpack(settings, &it));
            usable(
                describe_saved(&name, saved.saved_at, Timestamp::now()),
                config,
            )
        })
        .await
    }

    async fn build(
        &self,
        build: impl FnOnce(&Settings) -> Option<Found> + Send + 'static,
    ) -> Option<Found> {
        let settings = self.config.asterisk_settings();
        let found = spawn_blocking(move || build(&settings)).await;
        found.expect("building a configuration does not panic")
    }
}

fn usable(from: String, unpacked: Result<BuiltConfig, ConfigError>) -> Option<Found> {
    match unpacked {
        Ok(config) => Some(Found { from, config }),
        Err(error) => {
            tracing::warn!(from, %error, "the last good configuration cannot be used");
            None
        }
    }
}

/// Tells others which configuration is in use here: the peers, and the sidecar that follows this one.
#[derive(Default)]
pub(crate) struct InUse {
    recorded: Option<PathBuf>,
}

impl InUse {
    /// Peers get only one that is `good`: Asterisk lacks nothing with it.
    pub(crate) fn tick(&mut self, context: &Context, change: &Change, good: Option<&BuiltConfig>) {
        if let Some(BuiltConfig { snapshot, .. }) = change.to_record()
            && self.recorded.as_ref() != Some(&snapshot.path)
            && snapshot.is_linked()
        {
            self.recorded = Some(snapshot.path.clone());
            if let Err(error) = record_verified(snapshot) {
                tracing::warn!(%error, "cannot record the configuration in use: a restarted sidecar would apply changed files without a trial");
            }
        }
        let Some(BuiltConfig { snapshot, .. }) = good else {
            return;
        };
        let offered = &context.channels.configuration.in_use;
        offered.send_if_modified(|known| {
            let is_new = known.as_ref().is_none_or(|it| it.hash != snapshot.hash);
            if is_new {
                *known = Some(Arc::new(snapshot.clone()));
            }
            is_new
        });
    }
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
