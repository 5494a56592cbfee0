//! What MariaDB says of itself, and what `check` prints of that. Pure.

use std::path::PathBuf;

use super::files::CNF;
use super::gtid::Gtids;
use super::history::{Data, Refusal};

/// Errors of the applying thread that say nothing about the data: a lock, a full disk, a killed query, a damaged relay log.
const PASSING_ERRORS: [u32; 11] = [0, 3, 1021, 1026, 1053, 1114, 1205, 1213, 1317, 1594, 1927];
const MAX_LAG_SECONDS: u64 = 2;

#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Debug, Default)]
pub struct Status {
    pub is_writable: bool,
    pub datadir: PathBuf,
    pub server_id: u32,
    /// `gtid_binlog_pos`.
    pub logged: Gtids,
    /// `gtid_slave_pos`.
    pub applied: Gtids,
    pub has_binary_log: bool,
    pub runs_events: bool,
    /// Replication has made or altered an event, and has switched it off.
    pub has_new_events: bool,
    pub replication: Option<Replication>,
    /// Neither a transaction nor a heartbeat has come from the source for some seconds.
    pub is_source_silent: bool,
}

/// The row of SHOW SLAVE STATUS.
#[derive(Clone, Debug, Default)]
pub struct Replication {
    pub source: String,
    pub port: u16,
    pub receiver: Receiver,
    pub is_applying: bool,
    pub receiver_error: u32,
    pub applier_error: u32,
    pub refusal: Option<Refusal>,
    /// The source names its log once it has found the position.
    pub has_found_position: bool,
    pub received: Gtids,
    pub lag_seconds: Option<u64>,
}

/// `Slave_IO_Running`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Receiver {
    #[default]
    Stopped,
    Connecting,
    Connected,
}

impl Status {
    /// The last transaction of each domain, whether it was written or applied here.
    pub fn position(&self) -> Gtids {
        self.applied.merged(&self.logged)
    }

    /// Whether something was written here since this server began to follow.
    pub fn has_own_writes(&self) -> bool {
        let mut logged = self.logged.0.iter();
        logged.any(|it| it.server == self.server_id && !self.applied.0.contains(it))
    }

    pub fn has_conflict(&self) -> bool {
        let replication = self.replication.as_ref();
        replication.is_some_and(|it| !PASSING_ERRORS.contains(&it.applier_error))
    }

    /// The lines of `check`. `goal` is the sum of the source's position when this server began to follow it.
    pub fn report(&self, data: Data, goal: u64) -> Vec<(&'static str, String)> {
        let (level, is_followed, message) = self.judge(data, goal);
        let role = if self.is_writable {
            "leader"
        } else {
            "follower"
        };
        // Without a source, `follow ADDRESS` is run again, which also settles the events.
        let is_followed = is_followed && !self.has_new_events && !self.runs_events;
        let source = self.replication.as_ref().filter(|_| is_followed);
        let position = (data == Data::Complete).then(|| self.position().sum().to_string());
        let lines = [
            ("role", Some(role.to_owned())),
            ("source", source.map(|it| it.source.clone())),
            ("level", Some(level.to_owned())),
            ("position", position),
            ("message", Some(message).filter(|it| !it.is_empty())),
        ];
        let lines = lines.into_iter();
        lines
            .filter_map(|(key, value)| Some((key, value?)))
            .collect()
    }

    /// The level, whether replication can be left as it is, and the message.
    fn judge(&self, data: Data, goal: u64) -> (&'static str, bool, String) {
        let empty = |message: &str| ("Empty", false, message.to_owned());
        let behind = |message: &str| ("Behind", false, message.to_owned());
        let position = self.position().sum();
        match (data, &self.replication) {
            (Data::Empty, _) => empty(
                "the database was never filled, or wiped; it is copied once the active's takes writes",
            ),
            (Data::Importing { .. }, _) => {
                empty("the database is half copied; wait for the copy to end")
            }
            _ if !self.has_binary_log => behind(&format!(
                "MariaDB runs without {CNF}; run systemctl restart mariadb"
            )),
            _ if self.is_writable => ("Current", false, String::new()),
            (_, None) => {
                behind("the database follows nobody; it does once it reaches the active's")
            }
            _ if self.has_own_writes() => behind(
                "something wrote to this standby's database, which is set aside and copied afresh; write on the active only, also as root",
            ),
            (_, Some(it)) if self.has_conflict() => behind(&format!(
                "a change from the active does not fit the data here (error {}); the database is set aside and copied afresh",
                it.applier_error
            )),
            (_, Some(it)) if it.refusal.is_some() => behind(
                "the active's binary log does not have this database's position; it is copied afresh",
            ),
            (_, Some(it)) if it.receiver == Receiver::Stopped || !it.is_applying => behind(
                "replication has stopped and is started again; if this stays, see journalctl -u mariadb",
            ),
            (_, Some(it)) if it.receiver == Receiver::Connecting => (
                "Behind",
                true,
                format!(
                    "no connection to MariaDB at {}; see that it runs, and that the firewall admits port {}",
                    it.source, it.port
                ),
            ),
            // A source that waits for an earlier dump thread to end accepts the connection, and sends nothing.
            (_, Some(it)) if self.is_source_silent => (
                "Behind",
                true,
                format!(
                    "MariaDB at {} is connected, and sends nothing; if this stays, run systemctl restart mariadb there",
                    it.source
                ),
            ),
            (_, Some(it))
                if position < goal
                    || it.lag_seconds.is_none_or(|lag| lag > MAX_LAG_SECONDS)
                        && it.received.sum() > position =>
            {
                (
                    "CatchingUp",
                    true,
                    "the database is applying the active's changes; wait".into(),
                )
            }
            _ => ("Current", true, String::new()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn follower() -> Status {
        let position: Gtids = "0-1-5".parse().unwrap();
        Status {
            server_id: 2,
            logged: position.clone(),
            applied: position.clone(),
            has_binary_log: true,
            replication: Some(Replication {
                source: "192.0.2.11".into(),
                receiver: Receiver::Connected,
                is_applying: true,
                received: position,
                lag_seconds: Some(0),
                ..Replication::default()
            }),
            ..Status::default()
        }
    }

    /// Without the message.
    fn report(data: Data, goal: u64, change: fn(&mut Status, &mut Replication)) -> String {
        let mut status = follower();
        let mut replication = status.replication.take().unwrap();
        change(&mut status, &mut replication);
        status.replication = Some(replication);
        let lines = status.report(data, goal).into_iter();
        let values = lines
            .filter(|(key, _)| *key != "message")
            .map(|(_, value)| value);
        values.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_follower_names_its_source_only_while_nothing_is_to_be_mended() {
        let complete = |change| report(Data::Complete, 5, change);
        assert_eq!(complete(|_, _| {}), "follower 192.0.2.11 Current 5");
        assert_eq!(complete(|it, _| it.is_writable = true), "leader Current 5");
        assert_eq!(
            complete(|_, it| it.receiver = Receiver::Connecting),
            "follower 192.0.2.11 Behind 5"
        );
        assert_eq!(
            complete(|_, it| it.is_applying = false),
            "follower Behind 5"
        );
        assert_eq!(
            complete(|_, it| it.applier_error = 1062),
            "follower Behind 5"
        );
        assert_eq!(
            complete(|_, it| it.refusal = Some(Refusal::TooOld)),
            "follower Behind 5"
        );
        assert_eq!(
            complete(|it, _| it.logged = "0-2-6".parse().unwrap()),
            "follower Behind 6"
        );
        assert_eq!(
            complete(|it, _| it.has_new_events = true),
            "follower Current 5"
        );
    }

    #[test]
    fn a_copy_is_not_current_before_it_has_what_the_source_had() {
        assert_eq!(
            report(Data::Complete, 6, |_, _| {}),
            "follower 192.0.2.11 CatchingUp 5"
        );
        assert_eq!(report(Data::Empty, 0, |_, _| {}), "follower Empty");
        let lagging = report(Data::Complete, 5, |_, it| {
            (it.lag_seconds, it.received) = (Some(3), "0-1-9".parse().unwrap());
        });
        assert_eq!(lagging, "follower 192.0.2.11 CatchingUp 5");
    }
}
