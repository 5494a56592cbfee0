//! Restricts responses to the machine that sent the request. A host name in `replyTo` is resolved, and accepted only if one of its addresses is that machine's.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// The most concurrent lookups: each holds a thread until the system's resolver answers or gives up.
const MAX_LOOKUPS: usize = 4;
/// A name that takes longer to resolve counts as unknown.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The two ends of a request's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Endpoints {
    /// The client's address.
    pub from: IpAddr,
    /// The local address.
    pub to: IpAddr,
}

impl Endpoints {
    /// Picks the response's destination from a host's addresses, `named`; `None` if the host is not the client's machine.
    pub fn address_of(self, named: &[IpAddr]) -> Option<IpAddr> {
        let from = self.from.to_canonical();
        let mut named = named.iter().map(IpAddr::to_canonical);
        if named.clone().any(|address| address == from) {
            return Some(from);
        }
        // A program on this machine may listen at any address of the loopback range; Debian gives the host's name one.
        let is_here = from.is_loopback() || from == self.to.to_canonical();
        named.find(|address| is_here && address.is_loopback())
    }
}

/// Looks names up, a few at a time. Cheap to clone.
#[derive(Clone)]
pub struct Resolver {
    permits: Arc<Semaphore>,
}

impl Default for Resolver {
    fn default() -> Self {
        Self {
            permits: Arc::new(Semaphore::new(MAX_LOOKUPS)),
        }
    }
}

impl Resolver {
    /// The response's destination for `host`, an address or a name; `None` if the host is unknown or not the client's machine.
    pub async fn find(&self, host: &str, endpoints: Endpoints) -> Option<IpAddr> {
        let Some(literal) = literal(host) else {
            return endpoints.address_of(&self.look_up(host.to_owned()).await);
        };
        // A remote client that gives a loopback address means its own machine.
        let means_itself = literal.iter().all(IpAddr::is_loopback);
        endpoints
            .address_of(&literal)
            .or(means_itself.then_some(endpoints.from))
    }

    /// Resolves `name`; empty on failure or timeout.
    async fn look_up(&self, name: String) -> Vec<IpAddr> {
        let found = timeout(LOOKUP_TIMEOUT, async {
            let permit = self.permits.clone().acquire_owned().await.ok()?;
            // The thread outlives a lookup that has timed out, so it holds the permit.
            let looking = spawn_blocking(move || {
                let found = (name.as_str(), 0).to_socket_addrs();
                drop(permit);
                found.map(|addresses| addresses.map(|address| address.ip()).collect())
            });
            looking.await.ok()?.ok()
        });
        found.await.ok().flatten().unwrap_or_default()
    }
}

/// The addresses of an IP literal or `localhost`; `None` for a name that must be resolved.
fn literal(host: &str) -> Option<Vec<IpAddr>> {
    if host.eq_ignore_ascii_case("localhost") {
        return Some(vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]);
    }
    let address = host.parse::<IpAddr>().ok()?;
    Some(vec![address.to_canonical()])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn endpoints(from: &str, to: &str) -> Endpoints {
        Endpoints {
            from: address(from),
            to: address(to),
        }
    }

    #[test]
    fn only_the_machine_that_asked_is_answered() {
        let far = endpoints("::ffff:10.0.0.2", "::ffff:10.0.0.1");
        let near = endpoints("10.0.0.1", "10.0.0.1");
        for (endpoints, named, goes_to) in [
            (far, &["10.0.0.2"][..], Some("10.0.0.2")),
            (far, &["10.0.0.9", "10.0.0.2"], Some("10.0.0.2")),
            (far, &["10.0.0.9"], None),
            (far, &["10.0.0.1"], None),
            // A name that resolves to loopback here is not the remote client's.
            (far, &["127.0.1.1"], None),
            (far, &[], None),
            (near, &["127.0.1.1"], Some("127.0.1.1")),
            (near, &["10.0.0.2"], None),
        ] {
            let named: Vec<IpAddr> = named.iter().map(|text| address(text)).collect();
            let expected = goes_to.map(address);
            assert_eq!(
                endpoints.address_of(&named),
                expected,
                "{endpoints:?} {named:?}"
            );
        }
    }

    #[tokio::test]
    async fn an_address_of_the_loopback_range_is_the_machine_that_names_it() {
        let resolver = Resolver::default();
        for (from, host, goes_to) in [
            ("127.0.0.1", "127.0.0.2", Some("127.0.0.2")),
            ("127.0.0.1", "localhost", Some("127.0.0.1")),
            ("::1", "LocalHost", Some("::1")),
            ("10.0.0.2", "127.0.0.1", Some("10.0.0.2")),
            ("10.0.0.2", "localhost", Some("10.0.0.2")),
            ("10.0.0.2", "10.0.0.3", None),
        ] {
            let found = resolver.find(host, endpoints(from, "10.0.0.1")).await;
            assert_eq!(found, goes_to.map(address), "{host} from {from}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_lookup_that_gets_no_permit_in_time_fails() {
        let resolver = Resolver::default();
        let permits = resolver.permits.clone();
        let _all = permits.acquire_many(MAX_LOOKUPS as u32).await.unwrap();
        let here = endpoints("127.0.0.1", "127.0.0.1");
        assert_eq!(resolver.find("127.1", here).await, None);
    }
}
