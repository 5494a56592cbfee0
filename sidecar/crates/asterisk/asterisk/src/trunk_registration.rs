//! Unregisters the trunks before a planned move, and registers them again if the move does not happen.
//!
//! `PJSIPUnregister` only starts the exchange: a provider that wants a password answers 401, and a second request follows. So Asterisk is polled
//! until no trunk is Registered; stopping it earlier would leave the provider with a binding to a node that does not serve. A new active's
//! registrations are not made here: they come with its files.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use pbx_asterisk_config::join_names;
use pbx_crds::cluster::TrunkPolicy;
use pbx_syntax::raw_text;
use tokio::time::{Instant, sleep, timeout};

use super::ami_client::{Ami, AmiError};
use super::responses::{self, QueryError, Registration, RegistrationState};
use super::{BootedAsterisk, BuiltConfig};

/// How long a move waits for the providers. Allows for one lost datagram, which is retransmitted after half a second.
const UNREGISTER_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Asterisk registers a second after it was asked to.
const FIRST_POLL_DELAY: Duration = Duration::from_secs(3);
/// A request that is still under way keeps Asterisk from sending another; it is given up after 32 s. This is in multiples of the first delay.
const MAX_DELAY_FACTOR: u32 = 16;
/// So many polls in the first delay see the second for which a trunk is Unregistered.
const POLLS_PER_DELAY: u32 = 6;
/// Providers block an address that is refused more often.
const REFUSAL_RETRY: Duration = Duration::from_secs(61);
/// Asterisk's default for `expiration`.
const DEFAULT_EXPIRATION: Duration = Duration::from_hours(1);

impl BuiltConfig {
    /// A provider that takes one binding refuses a new active while the former one's lasts, and Asterisk takes that as final.
    pub async fn retry_refused_trunks(&self, booted: &BootedAsterisk, trunks: TrunkPolicy) {
        if (self.snapshot.has_registrations() || trunks == TrunkPolicy::Untouched)
            && let Err(error) = retry_refused(&booted.ami, REFUSAL_RETRY).await
        {
            tracing::debug!(%error, "it is not known whether trunks are registered");
        }
    }

    /// Unregisters the active's trunks before a planned stop.
    pub async fn unregister_trunks(&self, booted: &BootedAsterisk) {
        if !self.snapshot.has_registrations() {
            return;
        }
        let unregister_all = async {
            let names = self.trunk_names(&booted.ami).await;
            unregister(&booted.ami, &names).await.map(|()| names.len())
        };
        match timeout(UNREGISTER_TIMEOUT, unregister_all).await {
            Ok(Ok(trunks)) => tracing::info!(trunks, "trunks are unregistered"),
            Ok(Err(error)) => {
                tracing::warn!(%error, "trunks may still be registered; their bindings expire or are replaced");
            }
            Err(_) => {
                tracing::warn!(
                    after = ?UNREGISTER_TIMEOUT,
                    "providers have not confirmed the end of registrations; these expire or are replaced"
                );
            }
        }
    }

    /// Registers the trunks again when the node stays active.
    pub async fn reregister_trunks(&self, booted: &BootedAsterisk) {
        self.reregister_named(booted, &self.trunk_names(&booted.ami).await)
            .await;
    }

    /// With `trunks: Untouched` a standby has tried behind its fence. It waits for its next retry, or has given up.
    pub async fn register_failed_trunks(&self, booted: &BootedAsterisk) {
        self.wait_for_needed_databases().await;
        let is_failed = |one: &Registration<'_>| one.state != RegistrationState::Registered;
        match listed(&booted.ami, is_failed).await {
            Ok(failed) => self.reregister_named(booted, &Vec::from_iter(failed)).await,
            Err(error) => tracing::debug!(%error, "it is not known whether trunks are registered"),
        }
    }

    /// The trunks that only the active registers. Those of a table are known to Asterisk alone.
    async fn trunk_names(&self, ami: &Ami) -> Vec<String> {
        if self.snapshot.databases.shared.has_registrations() {
            match listed(ami, |_| true).await {
                Ok(names) => return Vec::from_iter(names),
                Err(error) => tracing::warn!(%error, "the trunks of the database are not known"),
            }
        }
        self.snapshot.trunks.registrations.clone()
    }

    /// Registers only the trunks that are currently unregistered, for whatever reason.
    pub async fn register_lost_trunks(&self, booted: &BootedAsterisk) {
        if !self.snapshot.has_registrations() {
            return;
        }
        sleep(FIRST_POLL_DELAY).await;
        let names = self.trunk_names(&booted.ami).await;
        match in_state(&booted.ami, &names, RegistrationState::Unregistered).await {
            Ok(lost) => {
                let lost: Vec<String> = lost.into_iter().collect();
                self.reregister_named(booted, &lost).await;
            }
            Err(error) => tracing::warn!(%error, "it is not known whether trunks are registered"),
        }
    }

    /// Names the registrations that are new since `before`, and that Asterisk left out at its reload. No standby reads them, so no trial detects this.
    pub async fn refused_trunks(&self, booted: &BootedAsterisk, before: &Self) -> Option<String> {
        let names = self.snapshot.trunks.registrations.iter();
        let new = names.filter(|name| !before.snapshot.trunks.registrations.contains(name));
        let mut missing: Vec<String> = new.map(|name| raw_text::to_lossy(name)).collect();
        if missing.is_empty() {
            return None;
        }
        let answer = booted
            .ami
            .action("PJSIPShowRegistrationsOutbound", &[])
            .await
            .ok()?;
        let known = responses::registrations(&answer.entries).ok()?;
        missing.retain(|name| known.iter().all(|known| known.name != name));
        (!missing.is_empty()).then(|| {
            format!(
                "Asterisk refuses the registrations {} of pjsip.conf",
                join_names(&missing)
            )
        })
    }

    async fn reregister_named(&self, booted: &BootedAsterisk, names: &[String]) {
        if names.is_empty() {
            return;
        }
        match register_with_retries(&booted.ami, names, FIRST_POLL_DELAY).await {
            Ok(missing) if missing.is_empty() => {
                tracing::info!(trunks = names.len(), "trunks are registered again");
            }
            Ok(missing) => {
                tracing::error!(
                    ?missing,
                    "trunks stay unregistered: register them by `pjsip send register`"
                );
            }
            Err(error) => tracing::warn!(%error, "trunks may not be registered again"),
        }
    }
}

/// Returns once the provider of each has confirmed.
async fn unregister(ami: &Ami, names: &[String]) -> Result<(), QueryError> {
    send_for_each(ami, "PJSIPUnregister", names).await?;
    while !in_state(ami, names, RegistrationState::Registered)
        .await?
        .is_empty()
    {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns the trunks that remain unregistered. Asterisk itself retries rejected ones, as configured in their sections.
///
/// Asterisk unregisters first (`ami_register`), and a trunk keeps its state until that is answered. If the answer takes more than a second, Asterisk
/// sends no REGISTER at all. So a trunk is watched until it has become Registered from another state, or for as long as that answer may come.
async fn register_with_retries(
    ami: &Ami,
    names: &[String],
    first_delay: Duration,
) -> Result<BTreeSet<String>, QueryError> {
    let max_delay = first_delay * MAX_DELAY_FACTOR;
    let mut was_registered: BTreeMap<&String, bool> = names.iter().map(|it| (it, true)).collect();
    send_for_each(ami, "PJSIPRegister", names).await?;
    let (mut asked_at, mut delay) = (Instant::now(), first_delay);
    loop {
        sleep(first_delay / POLLS_PER_DELAY).await;
        let answer = ami.action("PJSIPShowRegistrationsOutbound", &[]).await?;
        let all = responses::registrations(&answer.entries)?;
        let states: BTreeMap<&str, _> = all.iter().map(|it| (it.name, &it.state)).collect();
        let mut missing = Vec::new();
        was_registered.retain(|name, was_registered| {
            let Some(state) = states.get(name.as_str()) else {
                return false;
            };
            if **state == RegistrationState::Unregistered {
                missing.push((*name).clone());
            }
            let is_registered = **state == RegistrationState::Registered;
            std::mem::replace(was_registered, is_registered) || !is_registered
        });
        if missing.is_empty() {
            if was_registered.is_empty() || asked_at.elapsed() >= max_delay {
                return Ok(BTreeSet::new());
            }
        } else if asked_at.elapsed() >= delay {
            if delay >= max_delay {
                return Ok(BTreeSet::from_iter(missing));
            }
            send_for_each(ami, "PJSIPRegister", &missing).await?;
            (asked_at, delay) = (Instant::now(), delay * 2);
        }
    }
}

/// Ends for a trunk when it is registered, or was tried after its former binding must have expired.
async fn retry_refused(ami: &Ami, interval: Duration) -> Result<(), QueryError> {
    let (began, mut done) = (Instant::now(), BTreeSet::new());
    loop {
        sleep(interval).await;
        let answer = ami.action("PJSIPShowRegistrationsOutbound", &[]).await?;
        let (mut refused, mut is_any_open) = (Vec::new(), false);
        for trunk in responses::registrations(&answer.entries)? {
            if done.contains(trunk.name) {
                continue;
            }
            if trunk.state == RegistrationState::Rejected && !trunk.retries_refusals {
                refused.push(trunk.name.to_owned());
            }
            let has_expired = began.elapsed() > trunk.expiration.unwrap_or(DEFAULT_EXPIRATION);
            if has_expired || trunk.state == RegistrationState::Registered {
                done.insert(trunk.name.to_owned());
            } else {
                is_any_open = true;
            }
        }
        if !refused.is_empty() {
            tracing::info!(
                ?refused,
                "registering refused trunks again: their providers may have had the former active's binding"
            );
            send_for_each(ami, "PJSIPRegister", &refused).await?;
        }
        if !is_any_open {
            return Ok(());
        }
    }
}

/// Sends `action` for every trunk. A trunk that Asterisk does not know, because it refused the section, is not an error.
async fn send_for_each(ami: &Ami, action: &str, names: &[String]) -> Result<(), AmiError> {
    let send = |name: &String| {
        let name = name.clone();
        async move { ami.action(action, &[("Registration", &name)]).await }
    };
    for answer in join_all(names.iter().map(send)).await {
        match answer {
            Err(AmiError::Refused { message, .. }) => {
                tracing::debug!(action, why = message, "a registration is not known");
            }
            answer => drop(answer?),
        }
    }
    Ok(())
}

async fn in_state(
    ami: &Ami,
    names: &[String],
    state: RegistrationState,
) -> Result<BTreeSet<String>, QueryError> {
    listed(ami, |one| {
        one.state == state && names.iter().any(|name| name == one.name)
    })
    .await
}

async fn listed(
    ami: &Ami,
    is_match: impl Fn(&Registration<'_>) -> bool,
) -> Result<BTreeSet<String>, QueryError> {
    let answer = ami.action("PJSIPShowRegistrationsOutbound", &[]).await?;
    let all = responses::registrations(&answer.entries)?;
    let matching = all.into_iter().filter(is_match);
    Ok(matching.map(|one| one.name.to_owned()).collect())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

    use super::super::ami_client::FakeManager;
    use super::*;

    const DEADLINE: Duration = Duration::from_secs(2);

    fn listed(status: &str) -> String {
        format!(
            "Response: Success\r\nEventList: start\r\nMessage: Following are Events for each Outbound registration\r\n\r\n\
             Event: OutboundRegistrationDetail\r\nObjectType: registration\r\nObjectName: trunk\r\nStatus: {status}\r\nNextReg: 0\r\nExpiration: 1\r\n\r\n\
             Event: AuthDetail\r\nObjectType: auth\r\nObjectName: trunk-auth\r\n\r\n\
             Event: OutboundRegistrationDetailComplete\r\nEventList: Complete\r\nListItems: 1\r\n\r\n"
        )
    }

    fn acknowledged(message: &str) -> String {
        format!("Response: Success\r\nMessage: {message}\r\n\r\n")
    }

    /// The first request is answered by 401, so the registration stands until the second one.
    #[tokio::test]
    async fn a_trunk_with_a_password_is_waited_for() {
        let polls = AtomicU32::new(0);
        let manager = FakeManager::start(move |action| match action {
            "PJSIPUnregister" => acknowledged("Unregistration sent"),
            _ if polls.fetch_add(1, Ordering::Relaxed) < 3 => listed("Registered"),
            _ => listed("Unregistered"),
        });
        let ami = manager.connect(DEADLINE).await;
        unregister(&ami, &["trunk".to_owned()]).await.unwrap();
        let list = "PJSIPShowRegistrationsOutbound";
        assert_eq!(
            manager.received(),
            ["PJSIPUnregister", list, list, list, list]
        );
    }

    /// How often the trunk is registered, if it is in these states, one for each poll, until the second request has come.
    async fn requests_for(states: &'static [&'static str]) -> usize {
        let (polls, requests) = (AtomicUsize::new(0), AtomicUsize::new(0));
        let manager = FakeManager::start(move |action| match action {
            "PJSIPRegister" => {
                requests.fetch_add(1, Ordering::Relaxed);
                acknowledged("Reregistration sent")
            }
            _ if requests.load(Ordering::Relaxed) >= 2 => listed("Registered"),
            _ => listed(states[polls.fetch_add(1, Ordering::Relaxed).min(states.len() - 1)]),
        });
        let ami = manager.connect(DEADLINE).await;
        let delay = Duration::from_millis(200);
        let missing = register_with_retries(&ami, &["trunk".to_owned()], delay).await;
        assert_eq!(missing.unwrap(), BTreeSet::new());
        let received = manager.received();
        received.iter().filter(|it| *it == "PJSIPRegister").count()
    }

    #[tokio::test]
    async fn a_trunk_whose_unregistration_is_answered_late_is_registered_again() {
        const fn late(state: &str) -> [&str; 9] {
            let mut states = [state; 9];
            states[8] = "Unregistered";
            states
        }
        assert_eq!(requests_for(&["Unregistered"]).await, 2);
        assert_eq!(requests_for(&const { late("Registered") }).await, 2);
        assert_eq!(requests_for(&const { late("Rejected") }).await, 2);
    }

    #[tokio::test]
    async fn a_trunk_that_is_unregistered_by_hand_afterwards_stays_so() {
        let states = &["Rejected", "Registered", "Unregistered"];
        assert_eq!(requests_for(states).await, 1);
    }

    #[tokio::test]
    async fn a_refused_trunk_is_tried_until_it_is_registered_or_the_former_binding_has_expired() {
        for (states, interval, requests) in [
            (["Rejected", "Rejected", "Registered"], 10, 2),
            (["Rejected"; 3], 1100, 1),
            (["Unregistered", "Registered", "Rejected"], 10, 0),
        ] {
            let polls = AtomicUsize::new(0);
            let manager = FakeManager::start(move |action| match action {
                "PJSIPRegister" => acknowledged("Reregistration sent"),
                _ => listed(states[polls.fetch_add(1, Ordering::Relaxed)]),
            });
            let ami = manager.connect(DEADLINE).await;
            retry_refused(&ami, Duration::from_millis(interval))
                .await
                .unwrap();
            let received = manager.received();
            let sent = received.iter().filter(|it| *it == "PJSIPRegister");
            assert_eq!(sent.count(), requests, "{states:?}");
        }
    }
}
