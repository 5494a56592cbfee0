//! The hub's users: names, secrets, permission classes, addresses.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::{IpNet, ipv4_mask_to_prefix};
use md5::{Digest, Md5};
use pbx_support::watch::Latest as _;
use tokio::sync::watch;

use crate::class::Classes;
use crate::filter::Filters;

/// A user.
#[derive(Clone, Debug)]
pub struct User {
    /// The name.
    pub name: String,
    /// The secret.
    pub secret: Secret,
    /// Classes of events that the user receives.
    pub read: Classes,
    /// Classes of actions that the user may send.
    pub write: Classes,
    /// Networks that the user may connect from; empty allows any, and the last that matches counts. File permissions control the unix socket instead.
    pub permit: Vec<Network>,
    /// Event filters, applied in addition to `read`.
    pub filters: Filters,
    /// Close the user's connections when Asterisk crashes, as direct connections would be.
    pub close_on_crash: bool,
    /// Send the last event of a queue's call that began on a dead Asterisk.
    pub end_queue_calls: bool,
}

/// A secret, which no log shows.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Wraps a plain-text secret.
    pub fn new(text: String) -> Self {
        Self(text)
    }

    /// The raw secret, for sending to another node of the cluster.
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    pub(crate) fn text(&self) -> &str {
        &self.0
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Secret")
    }
}

/// A network such as `10.0.0.0/8`, or one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    addresses: IpNet,
    /// It was written with a leading `!`.
    is_denied: bool,
}

impl Network {
    /// Parses a network or address; the error says what is wrong.
    pub fn parse(text: &str) -> Result<Self, String> {
        let network = text.trim_start_matches('!');
        let (address, prefix) = network.split_once('/').unwrap_or((network, ""));
        let address: IpAddr = address
            .parse()
            .map_err(|_| format!("{text}: write a network as 10.0.0.0/8 or fd00::/8"))?;
        let longest = IpNet::from(address).max_prefix_len();
        let of_mask = || ipv4_mask_to_prefix(prefix.parse().ok()?).ok();
        let prefix = match prefix {
            "" => Some(longest),
            digits => digits.parse().ok().or_else(of_mask),
        };
        let addresses = prefix.and_then(|prefix| IpNet::new(address, prefix).ok());
        Ok(Self {
            addresses: addresses
                .ok_or_else(|| format!("{text}: the prefix is at most {longest}"))?,
            is_denied: text.starts_with('!'),
        })
    }

    fn contains(self, peer: IpAddr) -> bool {
        self.addresses.contains(&peer.to_canonical())
    }
}

/// All users, by name. Clones share one list.
#[derive(Clone, Debug)]
pub struct Users(watch::Sender<ByName>);

type ByName = HashMap<String, Arc<User>>;

impl Users {
    /// Indexes a list of users; for a duplicate name the last entry wins.
    pub fn new(users: impl IntoIterator<Item = User>) -> Self {
        Self(watch::Sender::new(by_name(users)))
    }

    /// Replaces the list for all clones. Clients that are logged in keep their permissions.
    pub fn replace(&self, users: impl IntoIterator<Item = User>) {
        self.0.send_replace(by_name(users));
    }

    /// The user of this name, if it may come from `peer` (`None`: a unix socket) and knows the secret.
    pub fn authenticate(
        &self,
        name: &str,
        credentials: Credentials<'_>,
        peer: Option<IpAddr>,
    ) -> Option<Arc<User>> {
        let user = self.get(name)?;
        let is_permitted = match peer {
            Some(peer) if !user.permit.is_empty() => {
                let last = user.permit.iter().rfind(|network| network.contains(peer));
                last.is_some_and(|network| !network.is_denied)
            }
            _ => true,
        };
        let is_authentic = match credentials {
            Credentials::Secret(secret) => constant_time_eq(secret, user.secret.text().as_bytes()),
            Credentials::Md5 { challenge, key } => {
                let expected = md5_key(challenge, user.secret.text());
                constant_time_eq(&key.to_ascii_lowercase(), expected.as_bytes())
            }
        };
        (is_permitted && is_authentic).then_some(user)
    }

    /// The user of this name, without authentication.
    pub fn get(&self, name: &str) -> Option<Arc<User>> {
        self.0.latest().get(name).cloned()
    }
}

fn by_name(users: impl IntoIterator<Item = User>) -> ByName {
    let named = |user: User| (user.name.clone(), Arc::new(user));
    users.into_iter().map(named).collect()
}

/// A client's credentials.
#[derive(Clone, Copy, Debug)]
pub enum Credentials<'a> {
    /// The secret itself.
    Secret(&'a [u8]),
    /// MD5 of challenge and secret, in hexadecimal.
    Md5 {
        /// The challenge sent to the client.
        challenge: &'a str,
        /// The client's response.
        key: &'a [u8],
    },
}

/// The response to an MD5 challenge.
pub(crate) fn md5_key(challenge: &str, secret: &str) -> String {
    let digest = Md5::new()
        .chain_update(challenge)
        .chain_update(secret)
        .finalize();
    digest.iter().fold(String::new(), |mut text, byte| {
        text.push(char::from_digit(u32::from(byte >> 4), 16).expect("four bits"));
        text.push(char::from_digit(u32::from(byte & 15), 16).expect("four bits"));
        text
    })
}

/// Compares in constant time, so that timing does not reveal where the inputs differ.
fn constant_time_eq(found: &[u8], expected: &[u8]) -> bool {
    let difference = found
        .iter()
        .zip(expected)
        .fold(0, |sum, (one, other)| sum | (one ^ other));
    found.len() == expected.len() && difference == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn users() -> Users {
        Users::new([User {
            name: "desk".into(),
            secret: Secret::new("s3cret".into()),
            read: Classes::ALL,
            write: Classes::NONE,
            permit: vec![
                Network::parse("10.0.0.0/8").unwrap(),
                Network::parse("fd00::1").unwrap(),
            ],
            filters: Filters::default(),
            close_on_crash: false,
            end_queue_calls: false,
        }])
    }

    #[test]
    fn secret_md5_key_and_address_are_checked() {
        let users = users();
        let permitted = Some("10.2.3.4".parse().unwrap());
        let is = |credentials, peer| users.authenticate("desk", credentials, peer).is_some();
        assert!(is(Credentials::Secret(b"s3cret"), permitted));
        assert!(
            !is(Credentials::Secret(b"s3cre"), permitted)
                && !is(Credentials::Secret(b""), permitted)
        );
        // As `printf 42s3cret | md5sum` has it.
        let key = md5_key("42", "s3cret");
        assert_eq!(key, "ab35787319fcffb0ce02b404ba6e7eda");
        let credentials = |challenge| Credentials::Md5 {
            challenge,
            key: key.as_bytes(),
        };
        assert!(is(credentials("42"), permitted) && !is(credentials("43"), permitted));
        assert!(!is(
            Credentials::Secret(b"s3cret"),
            Some("11.0.0.1".parse().unwrap())
        ));
        assert!(is(
            Credentials::Secret(b"s3cret"),
            Some("::ffff:10.1.1.1".parse().unwrap())
        ));
        assert!(is(
            Credentials::Secret(b"s3cret"),
            Some("fd00::1".parse().unwrap())
        ));
        assert!(is(Credentials::Secret(b"s3cret"), None));
        assert!(
            users
                .authenticate("none", Credentials::Secret(b""), permitted)
                .is_none()
        );
    }

    #[test]
    fn a_bad_network_is_named() {
        assert!(
            Network::parse("10.0.0.0/33")
                .unwrap_err()
                .contains("at most 32")
        );
        assert!(Network::parse("ten").unwrap_err().contains("10.0.0.0/8"));
        assert!(
            Network::parse("0.0.0.0/0")
                .unwrap()
                .contains("9.9.9.9".parse().unwrap())
        );
    }
}
