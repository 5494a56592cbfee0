//! The limit on a port's connections. A new connection is never refused: nothing tells a probe from other clients before it has been read. Instead,
//! a full port closes the oldest connection of the address that holds the most.
//!
//! A probe is new and short, so it is safe from one address with many connections and from many addresses with one each.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, Ipv4Addr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// Addresses with at most this many connections count alike. Otherwise kubelet, with two probes at once, would hold more than each of many addresses.
const FEW: usize = 16;
/// Loopback loses no connection while it holds at most this fraction of the places.
const LOOPBACK_SHARE_DIVISOR: usize = 8;
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// The places of one port.
pub(super) struct Places {
    free: Arc<Semaphore>,
    holders: Arc<Mutex<Holders<oneshot::Sender<()>>>>,
}

/// One connection's place, which is free again when this is dropped.
pub(super) struct Place {
    holders: Arc<Mutex<Holders<oneshot::Sender<()>>>>,
    address: IpAddr,
    number: u64,
    _permit: OwnedSemaphorePermit,
}

/// Tells a connection that its place is needed.
pub(super) struct Eviction(oneshot::Receiver<()>);

impl Places {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            free: Arc::new(Semaphore::new(limit)),
            holders: Arc::new(Mutex::new(Holders::new(limit / LOOPBACK_SHARE_DIVISOR))),
        }
    }

    /// If all places are taken, evicts a connection and returns its address.
    pub(super) fn make_room(&self) -> Option<IpAddr> {
        if self.free.available_permits() > 0 {
            return None;
        }
        let (address, eviction) = locked(&self.holders).evict()?;
        // It may be ending by itself.
        let _ = eviction.send(());
        Some(address)
    }

    /// Waits until an evicted connection has ended, so that the limit also holds for descriptors and memory.
    pub(super) async fn take(&self, address: IpAddr) -> (Place, Eviction) {
        let permit = self.free.clone().acquire_owned().await;
        let (address, (sender, receiver)) = (address.to_canonical(), oneshot::channel());
        let place = Place {
            holders: self.holders.clone(),
            address,
            number: locked(&self.holders).add(address, sender),
            _permit: permit.expect("the semaphore is never closed"),
        };
        (place, Eviction(receiver))
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        locked(&self.holders).remove(self.address, self.number);
    }
}

impl Eviction {
    /// Runs `connection` until it ends or is evicted. One that has given its place up is never evicted.
    /// It is boxed, or this future would hold it twice.
    pub(super) async fn or_end_of(self, connection: Pin<Box<impl Future<Output = ()>>>) {
        tokio::select! {
            Ok(()) = self.0 => {}
            () = connection => {}
        }
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// An address's connections beyond a few, the number of its oldest, and the address. The greatest is evicted first.
type Rank = (usize, Reverse<u64>, IpAddr);

/// Who holds which connections, numbered by their arrival. Pure.
struct Holders<T> {
    connections: HashMap<IpAddr, BTreeMap<u64, T>>,
    /// Kept in order, since a crowd that reconnects causes an eviction for each connection.
    ranks: BTreeSet<Rank>,
    loopback_share: usize,
    arrivals: u64,
}

impl<T> Holders<T> {
    fn new(loopback_share: usize) -> Self {
        Self {
            connections: HashMap::new(),
            ranks: BTreeSet::new(),
            loopback_share,
            arrivals: 0,
        }
    }

    fn add(&mut self, address: IpAddr, connection: T) -> u64 {
        self.arrivals += 1;
        let number = self.arrivals;
        self.change(address, |held| held.insert(number, connection));
        number
    }

    fn remove(&mut self, address: IpAddr, number: u64) -> Option<T> {
        self.change(address, |held| held.remove(&number))
    }

    fn evict(&mut self) -> Option<(IpAddr, T)> {
        let &(_, Reverse(oldest), address) = self.ranks.last()?;
        Some((address, self.remove(address, oldest)?))
    }

    fn change<R>(&mut self, address: IpAddr, change: impl FnOnce(&mut BTreeMap<u64, T>) -> R) -> R {
        // A local user can choose any address of 127.0.0.0/8, so they count as one.
        let holder = if address.is_loopback() {
            LOOPBACK
        } else {
            address
        };
        let mut held = self.connections.remove(&holder).unwrap_or_default();
        if let Some(rank) = self.rank(holder, &held) {
            self.ranks.remove(&rank);
        }
        let result = change(&mut held);
        self.ranks.extend(self.rank(holder, &held));
        if !held.is_empty() {
            self.connections.insert(holder, held);
        }
        result
    }

    fn rank(&self, holder: IpAddr, held: &BTreeMap<u64, T>) -> Option<Rank> {
        let (&oldest, _) = held.first_key_value()?;
        let is_spared = holder == LOOPBACK && held.len() <= self.loopback_share;
        (!is_spared).then_some((held.len().saturating_sub(FEW), Reverse(oldest), holder))
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;

    const LIMIT: u32 = 256;
    const KUBELET: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

    fn remote(number: u32) -> IpAddr {
        Ipv4Addr::from_bits(10 << 24 | number).into()
    }

    /// Whether two connections from `client` outlast `later` further ones of a crowd that fills the port.
    fn outlasts(client: IpAddr, later: u32, crowd: impl Fn(u32) -> IpAddr) -> bool {
        let mut holders = Holders::new(LIMIT as usize / LOOPBACK_SHARE_DIVISOR);
        for number in 0..LIMIT {
            holders.add(crowd(number), false);
        }
        let of_crowd = (LIMIT..LIMIT + later).map(|number| (crowd(number), false));
        let mut arrivals = [(client, true); 2].into_iter().chain(of_crowd);
        arrivals.all(|(address, is_client)| {
            let (_, was_client) = holders.evict().unwrap();
            holders.add(address, is_client);
            !was_client
        })
    }

    #[test]
    fn crowd_from_few_addresses_evicts_only_itself() {
        assert!(outlasts(KUBELET, 10 * LIMIT, |_| remote(0)));
        assert!(outlasts(KUBELET, 10 * LIMIT, |it| remote(it % 8)));
        assert!(outlasts(KUBELET, 10 * LIMIT, |it| {
            Ipv4Addr::from_bits(127 << 24 | it).into()
        }));
    }

    #[test]
    fn new_connections_outlast_all_older_ones_of_many_addresses_or_of_their_own() {
        assert!(outlasts(KUBELET, LIMIT - 2, remote));
        assert!(outlasts(KUBELET, LIMIT - 2, |_| KUBELET));
        assert!(outlasts(LOOPBACK, LIMIT - 2, |_| LOOPBACK));
    }

    #[test]
    fn loopback_outlasts_any_crowd_of_other_machines() {
        assert!(outlasts(LOOPBACK, 10 * LIMIT, remote));
        assert!(outlasts(Ipv6Addr::LOCALHOST.into(), 10 * LIMIT, remote));
    }

    #[test]
    fn nothing_is_kept_of_an_address_that_has_left() {
        let mut holders = Holders::new(0);
        let numbers = [(); 2].map(|()| holders.add(KUBELET, ()));
        holders.evict().unwrap();
        assert_eq!(
            numbers.map(|it| holders.remove(KUBELET, it).is_some()),
            [false, true]
        );
        assert!(holders.connections.is_empty() && holders.ranks.is_empty());
    }

    /// As the operator's does.
    #[tokio::test]
    async fn connection_that_gave_its_place_up_is_not_evicted() {
        let places = Places::new(1);
        let (place, eviction) = places.take(KUBELET).await;
        drop(place);
        let mut known = Box::pin(eviction.or_end_of(Box::pin(std::future::pending())));
        let (_place, eviction) = places.take(KUBELET).await;
        assert_eq!(places.make_room(), Some(KUBELET));
        eviction.or_end_of(Box::pin(std::future::pending())).await;
        assert!(futures::poll!(&mut known).is_pending());
    }
}
