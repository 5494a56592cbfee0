//! Checks that a fully booted Asterisk can answer SIP. Pure, except for two AMI queries.
//!
//! An Asterisk that started while its addresses were missing, or that refused its pjsip.conf, still boots and answers AMI, but has no SIP transport.
//! So it must show every transport in its files, and every module that it ran when it last passed this check with the same files.

use std::collections::BTreeSet;

use pbx_asterisk_config::{Transport, join_names};
use pbx_crds::Reason;
use pbx_crds::report::Problem;

use super::ami_client::Ami;
use super::responses::{self, QueryError, UnknownFormat};

/// The transports and modules of a running Asterisk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    /// Transports by name.
    transports: BTreeSet<String>,
    /// Modules that run.
    modules: BTreeSet<String>,
    /// Modules that were loaded and declined to run.
    declined: BTreeSet<String>,
}

/// The expected transports and modules that an Asterisk lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadinessCheck {
    missing_transports: Vec<String>,
    missing_modules: Vec<String>,
    /// Transports are configured, but none is running.
    has_no_sip: bool,
}

/// How well a node could serve, according to the last check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum SipReadiness {
    /// Nothing is known to be missing.
    #[default]
    Complete,
    /// Some transports or modules are missing.
    Partial,
    /// None of the configured transports is running.
    NoSip,
}

impl Inventory {
    /// Asks a fully booted Asterisk.
    pub async fn read(ami: &Ami) -> Result<Self, QueryError> {
        let transports = match ami.command("pjsip show transports").await {
            // Without res_pjsip there is neither the command nor any SIP.
            Err(error) if error.is_unknown_command() => BTreeSet::new(),
            answer => transports_in(&answer?)?,
        };
        let modules = ami.command("module show").await?;
        let running = responses::modules(&modules, true);
        if running.is_empty() && !transports.is_empty() {
            return Err(UnknownFormat::new("module show", &modules.concat()).into());
        }
        Ok(Self {
            transports,
            modules: running,
            declined: responses::modules(&modules, false),
        })
    }

    /// The modules that run.
    pub fn modules(&self) -> impl Iterator<Item = &str> {
        self.modules.iter().map(String::as_str)
    }

    /// Whether PJSIP has a transport.
    pub fn has_transports(&self) -> bool {
        !self.transports.is_empty()
    }

    /// Whether `chan_sip` runs.
    pub fn has_chan_sip(&self) -> bool {
        self.modules.contains(super::chan_sip::MODULE)
    }

    /// Modules that run in `self` but not in `other`.
    pub fn modules_missing_in(&self, other: &Self) -> Vec<String> {
        // It runs only on the active.
        let missing = self.modules.difference(&other.modules);
        let missing = missing.filter(|name| name.trim_end_matches(".so") != "pbx_spool");
        missing.cloned().collect()
    }

    /// Those of `wanted` that declined to run.
    pub fn declined_among(&self, wanted: &BTreeSet<String>) -> Vec<String> {
        self.declined.intersection(wanted).cloned().collect()
    }

    /// An Asterisk without transports that runs these modules.
    #[cfg(any(test, feature = "fixtures"))]
    pub fn with_modules(names: &[&str]) -> Self {
        Self {
            modules: names.iter().map(|name| (*name).to_owned()).collect(),
            ..Self::default()
        }
    }

    /// Compares with the configured transports, and with the modules of an earlier complete run.
    pub fn check(&self, wanted: &[Transport], before: Option<&Self>) -> ReadinessCheck {
        let missing = wanted.iter().map(|transport| &transport.name);
        let missing = missing.filter(|name| !self.transports.contains(*name));
        let modules = before.map(|before| before.modules_missing_in(self));
        ReadinessCheck {
            missing_transports: missing.cloned().collect(),
            missing_modules: modules.unwrap_or_default(),
            has_no_sip: !wanted.is_empty() && self.transports.is_empty(),
        }
    }
}

impl ReadinessCheck {
    /// Whether this Asterisk can answer SIP.
    pub fn level(&self) -> SipReadiness {
        if self.has_no_sip {
            SipReadiness::NoSip
        } else if self.missing_transports.is_empty() && self.missing_modules.is_empty() {
            SipReadiness::Complete
        } else {
            SipReadiness::Partial
        }
    }

    /// Whether the phones of some transport get no answer.
    pub fn lacks_transports(&self) -> bool {
        !self.missing_transports.is_empty()
    }

    /// The missing part, with its remedy.
    pub fn problem(&self, node: &str) -> Option<Problem> {
        let (reason, message) = match self.level() {
            SipReadiness::Complete => return None,
            SipReadiness::NoSip => (
                Reason::SipSilent,
                format!(
                    "Asterisk on {node} answers no SIP: it could not make the transports {} of pjsip.conf; its log says why",
                    join_names(&self.missing_transports)
                ),
            ),
            SipReadiness::Partial if self.missing_transports.is_empty() => (
                Reason::SipMissing,
                format!(
                    "Asterisk on {node} lacks modules that it had before: {}; its log says why",
                    join_names(&self.missing_modules)
                ),
            ),
            SipReadiness::Partial => (
                Reason::SipMissing,
                format!(
                    "Asterisk on {node} does not answer at the transports {} of pjsip.conf: correct or remove them; its log says why",
                    join_names(&self.missing_transports)
                ),
            ),
        };
        Some(Problem { reason, message })
    }
}

fn transports_in(lines: &[String]) -> Result<BTreeSet<String>, UnknownFormat> {
    let found = responses::transports(lines.iter().map(String::as_str))?;
    Ok(found.into_iter().map(|transport| transport.name).collect())
}

#[cfg(test)]
mod tests {
    use super::super::ami_client::FakeManager;
    use super::*;

    fn wanted(names: &[&str]) -> Vec<Transport> {
        let transport = |name: &&str| Transport {
            name: (*name).to_owned(),
            address: None,
            ..Transport::default()
        };
        names.iter().map(transport).collect()
    }

    fn found(transports: &[&str], modules: &[&str]) -> Inventory {
        let set = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        Inventory {
            declined: BTreeSet::new(),
            transports: set(transports),
            modules: set(modules),
        }
    }

    #[test]
    fn unknown_format_is_an_error_not_an_empty_list() {
        let read = |line: &str| transports_in(&[String::new(), line.to_owned()]);
        assert_eq!(read("No objects found."), Ok(BTreeSet::new()));
        assert!(read("udp at 0.0.0.0, port 5060").is_err());
    }

    /// As 22.10.1 answers while `res_pjsip.so` does not run.
    #[tokio::test]
    async fn unknown_pjsip_command_means_no_sip() {
        let request_count = std::sync::atomic::AtomicU32::new(0);
        let manager = FakeManager::start(move |_| {
            let answer = match request_count.fetch_add(1, std::sync::atomic::Ordering::Relaxed) {
                0 => {
                    "Response: Error\r\nMessage: Command output follows\r\nOutput: No such command 'pjsip show transports' (type 'core show help pjsip show' for other possible commands)\r\n\r\n"
                }
                _ => {
                    "Response: Success\r\nMessage: Command output follows\r\nOutput: a.so  A module  0  Running  core\r\n\r\n"
                }
            };
            answer.to_owned()
        });
        let ami = manager.connect(std::time::Duration::from_secs(2)).await;
        let found = Inventory::read(&ami).await.unwrap();
        let readiness = found.check(&wanted(&["udp"]), None);
        assert_eq!(readiness.level(), SipReadiness::NoSip);
    }

    #[test]
    fn missing_transports_lower_the_readiness() {
        let both = wanted(&["udp", "tls"]);
        let none = found(&[], &["a.so"]).check(&both, None);
        assert_eq!(none.level(), SipReadiness::NoSip);
        let problem = none.problem("office-0").unwrap();
        assert!(problem.message.contains("udp, tls"), "{}", problem.message);
        let one = found(&["udp"], &[]).check(&both, None);
        assert_eq!(one.level(), SipReadiness::Partial);
        assert!(
            one.problem("office-0")
                .unwrap()
                .message
                .contains("transports tls")
        );
        let all = found(&["udp", "tls"], &[]).check(&both, None);
        assert_eq!(
            (all.level(), all.problem("office-0")),
            (SipReadiness::Complete, None)
        );
    }

    #[test]
    fn no_configured_transports_counts_as_complete() {
        assert_eq!(
            found(&[], &[]).check(&[], None).level(),
            SipReadiness::Complete
        );
    }

    #[test]
    fn module_of_last_complete_run_is_reported_missing() {
        let before = found(&["udp"], &["a.so", "b.so"]);
        let now = found(&["udp"], &["a.so", "c.so"]);
        let readiness = now.check(&wanted(&["udp"]), Some(&before));
        assert_eq!(readiness.level(), SipReadiness::Partial);
        assert!(
            readiness
                .problem("office-0")
                .unwrap()
                .message
                .contains("b.so")
        );
    }
}
