//! The fallback at a start with files that Asterisk refuses: ask the peers for the configuration that they run, and failing that, use the one saved
//! in the Secret (`keeping.rs`).

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use pbx_asterisk::config::{ConfigError, Snapshot, expand, note_proven};
use pbx_asterisk::proof::Standing;
use pbx_asterisk::supervisor::Phase;
use pbx_asterisk::{Configured, received};
use pbx_crds::last_good;
use pbx_crds::report::Problem;
use pbx_support::clock::alarm::sleep;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{spawn_blocking, spawn_local};

use super::{Done, Services};
use crate::config::Checked;
use crate::kubernetes::last_good as secret;
use crate::peer_streams::configuration::Ask;

/// Interval for asking the peers again while this node has no configuration.
const ASK_AGAIN: Duration = Duration::from_secs(3);

/// Exchanges configurations with the peers, through the doors.
pub struct LastGood {
    in_use: watch::Sender<Option<Arc<Snapshot>>>,
    asks: mpsc::Sender<Ask>,
    /// A request to the peers is pending.
    is_asking: bool,
    /// The local build, which Asterisk partly refuses; used as a last resort.
    flawed: Option<Configured>,
}

/// A configuration from a peer or from the Secret.
pub struct Given {
    /// Its origin, worded as the end of a message.
    from: String,
    configured: Configured,
}

impl LastGood {
    /// The doors hold the other ends of these channels.
    pub fn new(in_use: watch::Sender<Option<Arc<Snapshot>>>, asks: mpsc::Sender<Ask>) -> Self {
        Self {
            in_use,
            asks,
            is_asking: false,
            flawed: None,
        }
    }

    /// Whether the first start is still waiting for the peers' answer.
    pub(super) fn is_asking(&self) -> bool {
        self.is_asking
    }
}

impl Services {
    /// The first configuration has a file that Asterisk would refuse, or cannot be built at all.
    pub(super) fn ask_for_last_good(&mut self, flawed: Option<Configured>) {
        self.channels.last_good.flawed = flawed;
        self.ask_peers(Duration::ZERO);
    }

    fn ask_peers(&mut self, wait: Duration) {
        self.channels.last_good.is_asking = true;
        let (asks, done) = (self.channels.last_good.asks.clone(), self.done.clone());
        let (checked, names) = (self.checked.clone(), self.checked.names.clone());
        spawn_local(async move {
            sleep(wait).await;
            let (reply, answer) = oneshot::channel();
            let _ = asks.send(reply).await;
            let given = match answer.await {
                Ok(Some((seat, parcel))) => {
                    let unpacked = received(&checked.file.asterisk, parcel).await;
                    unpacked
                        .inspect_err(|error: &ConfigError| {
                            tracing::warn!(seat, %error, "a peer's configuration cannot be used");
                        })
                        .ok()
                        .map(|configured| Given {
                            from: format!("of {}", names[seat]),
                            configured,
                        })
                }
                _ => None,
            };
            let given = match given {
                None if checked.resource_namespace().is_some() => kept(&checked).await,
                given => given,
            };
            let _ = done.send(Done::LastGood(given.map(Box::new))).await;
        });
    }

    /// Handles the result of the search for a last good configuration.
    pub(super) fn on_last_good(&mut self, given: Option<Given>) {
        self.channels.last_good.is_asking = false;
        let flawed = self.channels.last_good.flawed.take();
        if self.files.present().is_some() {
            // The files were mended meanwhile.
            return;
        }
        match (given, flawed) {
            (Some(given), flawed) => {
                let hash = &given.configured.snapshot.hash;
                tracing::warn!(
                    hash,
                    from = given.from,
                    "the user's files are refused: Asterisk starts with the last good configuration"
                );
                let refused = flawed.as_ref().and_then(|one| one.snapshot.refused.first());
                let why = match (refused, self.files.problem()) {
                    (Some(refused), _) => &refused.why,
                    (None, Some(problem)) => &problem.message,
                    (None, None) => "the files are refused",
                };
                let problem = Problem {
                    reason: "ConfigRejected".into(),
                    message: format!(
                        "{why}; until that is mended, {} runs with the last good configuration, {hash} {}",
                        self.checked.node, given.from
                    ),
                };
                self.use_first(given.configured, Some(problem));
            }
            (None, Some(flawed)) => self.use_first(flawed, None),
            (None, None) => self.ask_peers(ASK_AGAIN),
        }
    }

    /// The running configuration, if Asterisk lacks no transport or module and refuses none of the files.
    pub(super) fn good_configuration(&self) -> Option<&Configured> {
        let is_good =
            self.supervisor.phase() == Phase::Booted && self.serving.standing() == Standing::Whole;
        let configured = self.files.settled().filter(|_| is_good)?;
        configured.snapshot.refused.is_empty().then_some(configured)
    }

    /// Gives the doors the snapshot that this node can offer to a peer.
    pub(super) fn offer_configuration(&self) {
        let Some(configured) = self.good_configuration() else {
            return;
        };
        let snapshot = &configured.snapshot;
        self.channels.last_good.in_use.send_if_modified(|known| {
            let is_new = known
                .as_ref()
                .is_none_or(|known| known.hash != snapshot.hash);
            if is_new {
                if let Err(error) = note_proven(snapshot) {
                    tracing::warn!(%error, "the configuration in use cannot be noted: a restarted sidecar takes changed files without a trial");
                }
                *known = Some(Arc::new(snapshot.clone()));
            }
            is_new
        });
    }
}

/// The configuration saved in the Secret.
async fn kept(checked: &Checked) -> Option<Given> {
    let reading = spawn_blocking(|| {
        let kept = secret::read(Path::new(last_good::DIR))?;
        Some((expand(&kept.packed), kept.at))
    });
    let (parcel, at) = reading.await.expect("reading a Secret does not panic")?;
    let unpacked = match parcel {
        Ok(parcel) => received(&checked.file.asterisk, parcel).await,
        Err(error) => Err(error),
    };
    let configured = unpacked.inspect_err(|error| {
        tracing::warn!(%error, "the configuration that served last cannot be used");
    });
    Some(Given {
        from: since(
            &last_good::name(&checked.file.cluster),
            at,
            Timestamp::now(),
        ),
        configured: configured.ok()?,
    })
}

/// Describes the saved configuration. Its age is computed once, at this start: an age that kept changing would cause a status write every hour.
fn since(secret: &str, at: Timestamp, now: Timestamp) -> String {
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
    fn the_age_of_a_kept_configuration_is_told() {
        let told = |now: &str| {
            let at = "2026-12-01T08:00:30Z".parse().unwrap();
            since("office-last-good", at, now.parse().unwrap())
        };
        for (now, age) in [
            ("2026-12-01T08:00:00Z", "(0 minutes before"),
            ("2026-12-01T09:59:00Z", "(118 minutes before"),
            ("2026-12-02T08:00:30Z", "(24 hours before"),
            ("2026-12-21T09:00:00Z", "(20 days before"),
        ] {
            assert!(told(now).contains(age), "{}", told(now));
            assert!(told(now).contains("at 2026-12-01 08:00 UTC"));
        }
    }
}
