//! MariaDB's settings for a server of a cluster. Pure.

use std::net::IpAddr;

use md5::{Digest as _, Md5};

use super::accounts::ACCOUNT;
use super::files::SETTINGS;

const SERVER_ID: &str = "server_id = ";

/// The ID of a server until its first fresh copy.
pub fn server_id(address: IpAddr) -> u32 {
    match address {
        IpAddr::V4(address) => address.to_bits(),
        IpAddr::V6(address) => {
            let digest = Md5::digest(address.octets());
            u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]).max(1)
        }
    }
}

/// The ID in a text of [`of_server`].
pub fn server_id_in(text: &str) -> Option<u32> {
    text.lines()
        .find_map(|it| it.strip_prefix(SERVER_ID)?.parse().ok())
}

/// That text with another ID.
pub fn with_server_id(text: &str, id: u32) -> String {
    let changed = |line: &str| {
        if line.starts_with(SERVER_ID) {
            format!("{SERVER_ID}{id}\n")
        } else {
            line.to_owned()
        }
    };
    text.split_inclusive('\n').map(changed).collect()
}

/// Whether MariaDB listens at `other` if it listens at `entry`. Both are entries of `bind_address`.
fn covers(entry: &str, other: &str) -> bool {
    let ips = entry.parse().ok().zip(other.parse().ok());
    let covers_ip = |(entry, other): (IpAddr, IpAddr)| {
        entry == other || entry.is_unspecified() && entry.is_ipv4() == other.is_ipv4()
    };
    entry == "*" || entry == other || ips.is_some_and(covers_ip)
}

/// `bind_address` with this server's address. `present` is `None` while MariaDB has no network.
pub fn bind_address(present: Option<&str>, own: IpAddr) -> String {
    let own = own.to_string();
    match present {
        None => own,
        Some("") => "*".into(),
        Some(present) if present.split(',').any(|it| covers(it, &own)) => present.into(),
        Some(present) => format!("{present},{own}"),
    }
}

/// The entries of `bind_address`, by who has asked for them.
#[derive(Debug, PartialEq, Eq)]
pub struct Listened<'a> {
    /// Where MariaDB would listen without the file of [`of_server`].
    pub of_owner: Vec<&'a str>,
    /// What that file has beyond them: the server's address, and whatever the owner has taken back since it was written.
    pub added: Vec<&'a str>,
}

/// `defaults` is the output of `my_print_defaults` with that file.
pub fn listened(defaults: &str) -> Listened<'_> {
    // The last value is that of the file.
    let value = |option: &str, from_last| {
        let options = defaults.lines().filter_map(|it| it.strip_prefix("--"));
        let pairs = options.map(|it| it.split_once('=').unwrap_or((it, "ON")));
        let is_named = |name: &str| name.replace('-', "_").trim_start_matches("loose_") == option;
        let mut values = pairs.filter(|(name, _)| is_named(name));
        values.nth_back(from_last).map(|(_, value)| value)
    };
    let entries = |from_last| {
        let addresses = value("bind_address", from_last).filter(|it| !it.is_empty());
        addresses.unwrap_or("*").split(',')
    };
    let is_off = |value: &str| ["0", "off", "false"].contains(&&*value.to_lowercase());
    let has_network = value("skip_networking", 1).is_none_or(is_off);
    let of_owner: Vec<_> = entries(1).filter(|_| has_network).collect();
    let added = entries(0).filter(|it| !of_owner.iter().any(|entry| covers(entry, it)));
    Listened {
        added: added.collect(),
        of_owner,
    }
}

/// The options in the output of `my_print_defaults` that keep changes from being replicated.
pub fn filters(defaults: &str) -> Vec<&str> {
    let names = defaults
        .lines()
        .filter_map(|it| it.strip_prefix("--")?.split('=').next());
    let is_filter = |name: &&str| {
        let words: Vec<_> = name.split(['-', '_']).filter(|it| *it != "wild").collect();
        matches!(
            words[..],
            ["binlog" | "replicate", "do" | "ignore" | "rewrite", ..]
        )
    };
    names.filter(is_filter).collect()
}

/// The certificate in that output that pbx-ha's replaces.
pub fn other_certificate(defaults: &str) -> Option<&str> {
    let mut paths = defaults.lines().filter_map(|it| {
        it.strip_prefix("--ssl-cert=")
            .or(it.strip_prefix("--ssl_cert="))
    });
    paths.rfind(|it| !it.starts_with(SETTINGS))
}

pub fn of_client(port: u16, password: &str) -> String {
    format!(
        "[client]\nprotocol = tcp\nport = {port}\nuser = {ACCOUNT}\npassword = {password}\nssl-ca = {SETTINGS}/certificate.pem\nssl-verify-server-cert\n"
    )
}

pub fn of_server(id: u32, bind_address: &str) -> String {
    format!(
        "# Written by pbx-ha, which replaces it at init and join.
[mariadbd]
{SERVER_ID}{id}
# MariaDB also binds to an address that the server does not have yet.
bind_address = {bind_address}
skip_networking = OFF
max_connect_errors = 4294967295
ssl_cert = {SETTINGS}/certificate.pem
ssl_key = {SETTINGS}/key.pem
# A dump has binary values in hexadecimal, at twice their size.
max_allowed_packet = 1G

# A server begins read-only and follows nobody, until it is told its role.
read_only = ON
skip_slave_start
event_scheduler = OFF

log_bin = pbx-ha-binlog
relay_log = pbx-ha-relay
log_slave_updates = ON
binlog_format = ROW
binlog_expire_logs_seconds = 604800
# From 11.4 on, logs would otherwise expire only while a replica is connected, and a standby has none.
loose_slave_connections_needed_for_purge = 0
max_binlog_size = 100M
sync_binlog = 1
innodb_flush_log_at_trx_commit = 1
gtid_strict_mode = ON
slave_net_timeout = 5
# With a binary log, an account without SUPER could otherwise not make triggers.
log_bin_trust_function_creators = ON

# A commit returns once a standby has it. When the standby is lost, commits wait once, for the timeout.
rpl_semi_sync_master_enabled = ON
rpl_semi_sync_master_wait_point = AFTER_SYNC
rpl_semi_sync_master_timeout = 1000
rpl_semi_sync_master_wait_no_slave = OFF
rpl_semi_sync_slave_enabled = ON
rpl_semi_sync_slave_kill_conn_timeout = 1
"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_own_address_is_added_to_those_that_mariadb_listens_at() {
        let own = "192.0.2.11".parse().unwrap();
        let present = [
            None,
            Some(""),
            Some("0.0.0.0"),
            Some("127.0.0.1"),
            Some("::,192.0.2.11"),
            Some("::"),
        ];
        let wanted = [
            "192.0.2.11",
            "*",
            "0.0.0.0",
            "127.0.0.1,192.0.2.11",
            "::,192.0.2.11",
            "::,192.0.2.11",
        ];
        assert_eq!(present.map(|it| bind_address(it, own)), wanted);
        assert_eq!(server_id(own), 3_221_225_995);
        let renewed = with_server_id(&of_server(1, "*"), 7);
        assert_eq!(
            (server_id_in(&renewed), renewed),
            (Some(7), of_server(7, "*"))
        );
    }

    #[test]
    fn address_counts_as_added_unless_the_owners_settings_have_it() {
        for (of_owner, is_own) in [
            ("", true),
            ("--bind-address=0.0.0.0", true),
            ("--bind-address=127.0.0.1,192.0.2.11", true),
            ("--skip-networking=0", true),
            ("--bind-address=127.0.0.1", false),
            ("--bind-address=0.0.0.0\n--bind_address=localhost", false),
            ("--bind-address=::", false),
            ("--skip-networking", false),
        ] {
            let defaults =
                format!("{of_owner}\n--bind_address=127.0.0.1,192.0.2.11\n--skip_networking=OFF\n");
            let is_added = listened(&defaults).added.contains(&"192.0.2.11");
            assert_eq!(is_added, !is_own, "{of_owner}");
        }
        let narrowed = listened("--bind-address=192.0.2.11\n--bind_address=0.0.0.0\n");
        assert_eq!(narrowed.added, ["0.0.0.0"]);
    }

    #[test]
    fn filters_and_certificates_are_found_in_either_spelling() {
        let defaults = "--binlog_do_db=a\n--replicate-wild-ignore-table=b.%\n--binlog-format=ROW\n--ssl_cert=/etc/a.pem\n--ssl-cert=/etc/mysql/pbx-ha/certificate.pem\n";
        assert_eq!(
            filters(defaults),
            ["binlog_do_db", "replicate-wild-ignore-table"]
        );
        assert_eq!(other_certificate(defaults), Some("/etc/a.pem"));
    }
}
