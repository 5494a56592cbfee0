//! MariaDB's global transaction IDs. Pure.

use std::fmt;
use std::str::FromStr;

use anyhow::{Error, Result, anyhow};

/// One transaction: `DOMAIN-SERVER-SEQUENCE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gtid {
    pub domain: u32,
    /// The server that wrote it first.
    pub server: u32,
    pub sequence: u64,
}

/// A position, which has the last transaction of each domain; or `gtid_binlog_state`, which has that of each domain and server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gtids(pub Vec<Gtid>);

impl Gtids {
    /// The later transaction of each domain; of equal sequence numbers, that of `other`.
    pub fn merged(&self, other: &Self) -> Self {
        let mut all: Vec<Gtid> = other.0.iter().chain(&self.0).copied().collect();
        all.sort_by_key(|it| (it.domain, std::cmp::Reverse(it.sequence)));
        all.dedup_by_key(|it| it.domain);
        Self(all)
    }

    /// A number that grows with each transaction.
    pub fn sum(&self) -> u64 {
        let sequences = self.0.iter().map(|it| it.sequence);
        sequences.fold(0, u64::saturating_add)
    }

    /// Whether a server with this state has come as far as `position`, with the transactions of the same writers.
    pub fn covers(&self, position: &Self) -> bool {
        position.0.iter().all(|wanted| {
            self.0.iter().any(|it| {
                (it.domain, it.server) == (wanted.domain, wanted.server)
                    && it.sequence >= wanted.sequence
            })
        })
    }
}

impl FromStr for Gtids {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let parse = |word: &str| {
            let mut parts = word.splitn(3, '-');
            Some(Gtid {
                domain: parts.next()?.parse().ok()?,
                server: parts.next()?.parse().ok()?,
                sequence: parts.next()?.parse().ok()?,
            })
        };
        let words = text.trim().split(',').filter(|it| !it.is_empty());
        let all: Option<Vec<_>> = words.map(parse).collect();
        all.map(Self).ok_or_else(|| {
            anyhow!("MariaDB has answered with text where a position belongs: see that all servers run Debian's MariaDB, in the same version")
        })
    }
}

impl fmt::Display for Gtids {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = |it: &Gtid| format!("{}-{}-{}", it.domain, it.server, it.sequence);
        formatter.write_str(&self.0.iter().map(word).collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gtids(text: &str) -> Gtids {
        text.parse().unwrap()
    }

    #[test]
    fn only_numbers_are_a_position() {
        assert_eq!(gtids("0-1-5,7-2-9\n").to_string(), "0-1-5,7-2-9");
        assert_eq!(gtids("").sum(), 0);
        for wrong in ["0-1", "0-1-5-6", "0-1-db[$(reboot)]", "0-1-5'; --"] {
            assert!(wrong.parse::<Gtids>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_later_transaction_of_each_domain_counts() {
        let merged = gtids("0-1-5,1-1-3,2-1-4").merged(&gtids("0-2-4,1-2-3"));
        assert_eq!(merged, gtids("0-1-5,1-2-3,2-1-4"));
    }

    #[test]
    fn a_higher_number_of_another_writer_covers_nothing() {
        let state = gtids("0-1-4,0-2-9");
        assert!(state.covers(&gtids("0-1-4")) && state.covers(&gtids("")));
        assert!(!state.covers(&gtids("0-1-5")) && !state.covers(&gtids("0-2-9,1-2-1")));
    }
}
