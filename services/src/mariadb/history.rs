//! What becomes of this server's database beside the active's. Pure.

use super::gtid::Gtids;

/// What this server's database is worth.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Data {
    /// It is the first server's, or a whole copy.
    Complete,
    /// It was never filled, or was wiped. It may have tables from before the server joined.
    Empty,
    /// It is being replaced, and is worth nothing until that has ended.
    Importing {
        /// The dump that replaces it is still on the disk.
        has_dump: bool,
    },
}

/// Why a source does not let a follower begin at its position: error 1236.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The binary logs with that position have expired.
    TooOld,
    /// Its binary logs have no such transaction.
    Unknown,
}

/// This server, with replication stopped.
#[derive(Clone, Debug)]
pub struct Own {
    pub data: Data,
    pub position: Gtids,
    /// A change from the source did not fit.
    pub has_conflict: bool,
    /// The source's answer to this position, if it was asked.
    pub refusal: Option<Refusal>,
}

/// The active's database.
#[derive(Clone, Debug)]
pub struct Source {
    pub is_writable: bool,
    /// `gtid_binlog_state`.
    pub state: Gtids,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The source has all of this history: go on from here.
    Replicate,
    /// A fresh copy is needed, and the source does not lead yet: it may be about to be replaced itself.
    Wait,
    /// Take a fresh copy. Nothing here is missing at the source.
    Replace,
    /// Save the data, hand the call records over, and then take a fresh copy.
    SetAsideAndReplace,
}

/// `servers` is the number of servers with a database.
pub fn compare(own: &Own, source: &Source, servers: usize) -> Verdict {
    let is_covered =
        own.data == Data::Complete && !own.has_conflict && source.state.covers(&own.position);
    match (own.data, own.refusal) {
        (_, None) if is_covered => Verdict::Replicate,
        _ if !source.is_writable => Verdict::Wait,
        (Data::Importing { .. }, _) => Verdict::Replace,
        // A server of 0.3.0 keeps its ID at a fresh copy. Beside a third server, the same writer may so have gone on from another history.
        (_, Some(Refusal::TooOld)) if is_covered && servers == 2 => Verdict::Replace,
        _ => Verdict::SetAsideAndReplace,
    }
}

#[cfg(test)]
mod tests {
    use super::Data::{Complete, Empty, Importing};
    use super::Refusal::{TooOld, Unknown};
    use super::Verdict::{Replace, Replicate, SetAsideAndReplace, Wait};
    use super::*;

    #[test]
    fn verdicts_beside_a_source_that_has_gone_on_from_transaction_4() {
        let half = Importing { has_dump: false };
        #[rustfmt::skip]
        let table = [
            // data, position, conflict, refusal, servers, the source leads
            (Complete, "0-1-3", false, None,          2, false, Replicate),
            (Complete, "0-1-5", false, None,          2, true,  SetAsideAndReplace),
            (Complete, "0-1-5", false, None,          2, false, Wait),
            (Complete, "0-1-3", true,  None,          2, true,  SetAsideAndReplace),
            (Complete, "0-1-3", false, Some(TooOld),  2, true,  Replace),
            (Complete, "0-1-3", false, Some(TooOld),  3, true,  SetAsideAndReplace),
            (Complete, "0-1-5", false, Some(TooOld),  2, true,  SetAsideAndReplace),
            (Complete, "0-1-3", false, Some(Unknown), 2, true,  SetAsideAndReplace),
            (Empty,    "",      false, None,          2, true,  SetAsideAndReplace),
            (half,     "0-1-5", false, None,          2, true,  Replace),
            (half,     "0-1-3", false, None,          2, false, Wait),
        ];
        for (data, position, has_conflict, refusal, servers, is_writable, verdict) in table {
            let own = Own {
                data,
                position: position.parse().unwrap(),
                has_conflict,
                refusal,
            };
            let state = "0-1-4,0-2-9".parse().unwrap();
            let source = Source { is_writable, state };
            assert_eq!(compare(&own, &source, servers), verdict, "{own:?}");
        }
    }
}
