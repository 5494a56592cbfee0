//! MariaDB as a service that follows the role (docs/reference/mariadb.md).
//!
//! Reading order: [`gtid`], [`history`] (what to do with two histories), [`procedure`] (the order of the steps) and [`status`] (what `check` prints),
//! which do no IO; [`files`], [`connection`], [`client`] and [`accounts`]; [`dump`], with [`schema`]; [`import`], with [`lexer`], [`statements`],
//! [`ambiguity`], [`login`] and [`definitions`]; [`server`] (the steps), with [`trial`], [`records`] and [`events`]; [`dump_threads`]; [`backup`];
//! [`setup`], with [`prerequisites`], [`secrets`], [`settings`] and [`firewall`].
//!
//! Any account of the database chooses names and the text of errors. So a name enters a statement only in backticks or in hexadecimal.
//!
//! Root runs no statement of a dump, and opens no table or view of an account: MariaDB calls a view's functions with the rights of whoever opens it.
//! `SHOW CREATE` opens it, and so does `information_schema` for a table's columns or size, though not for its name, type or engine.
//!
//! Replication has no such protection, since a standby runs `CREATE`, `ALTER` and `DROP` as text with all rights. Two ways to misuse that are known
//! with 10.11. With `SET STATEMENT sql_mode`, the standby parses as SQL what was a string on the active. And the standby calls a view's deterministic
//! functions when it makes the view, so one with `SQL SECURITY INVOKER` gets all rights.

mod accounts;
mod ambiguity;
mod backup;
mod client;
pub mod connection;
mod definitions;
mod dump;
mod dump_threads;
mod events;
mod files;
mod firewall;
mod gtid;
mod history;
mod import;
mod lexer;
mod login;
mod prerequisites;
mod procedure;
mod records;
mod rows;
mod schema;
mod secrets;
mod server;
mod settings;
mod setup;
#[cfg(test)]
mod simulation;
mod statements;
mod status;
mod trial;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail, ensure};

use self::connection::Connection;
use self::files::{GOAL, Marks, RECEIVED, SETTINGS};
use self::prerequisites::parse_address;
use self::server::Server;
use self::status::Status;
use crate::{Usage, system};

const USAGE: &str = "mariadb check | lead | follow [ADDRESS] | backup | restore | leave | init [OWN_ADDRESS OTHER_ADDRESS...] | join OWN_ADDRESS | init --check | join --check";
/// Two attempts fit into the runner's limit.
const CHECK_TIMEOUT: Duration = Duration::from_secs(4);
/// A source sends a heartbeat each second.
const MAX_SILENCE: Duration = Duration::from_secs(6);

pub fn run(arguments: &[&str]) -> Result<ExitCode> {
    if let ["check" | "lead" | "follow" | "backup" | "restore", ..] = arguments {
        files::require_set_up()?;
    }
    match arguments {
        // An import ends all other connections.
        ["check"] => check().or_else(|_| check()),
        ["lead"] => files::lock().and_then(|_lock| procedure::lead(&mut Server::open(None)?)),
        ["follow"] => server::refuse_writes(),
        ["follow", address] => follow(address),
        ["backup"] => backup::backup(),
        ["restore"] => backup::restore(),
        ["init" | "join", "--check"] => prerequisites::check_server().map(drop),
        ["init"] => files::require_set_up().and_then(|()| setup::init_again()),
        ["init", addresses @ ..] if addresses.len() >= 2 => setup::init(
            &addresses
                .iter()
                .map(|it| parse_address(it))
                .collect::<Result<Vec<_>>>()?,
        ),
        ["join", address] => setup::join(parse_address(address)?),
        ["leave"] => setup::leave(),
        _ => bail!(Usage(USAGE)),
    }
    .map(|()| ExitCode::SUCCESS)
}

fn check() -> Result<()> {
    let unprotected = firewall::update().err();
    let mut own = Connection::with_timeout(Some(CHECK_TIMEOUT))?;
    dump_threads::end_unanswered(&mut own)?;
    let mut status = own.status()?;
    status.is_source_silent = is_source_silent(&mut own, &status)?;
    crate::migrate::allow_purge(&mut own)?;
    let goal = std::fs::read_to_string(GOAL)
        .ok()
        .and_then(|it| it.trim().parse().ok());
    let mut fields = status.report(Marks(status.datadir.clone()).data(), goal.unwrap_or(0));
    fields.extend(files::set_aside_message().map(|it| ("setAside", it)));
    fields.extend(unprotected.map(|it| ("warning", format!("{it:#}"))));
    system::print_fields(&fields)
}

fn is_source_silent(own: &mut Connection, status: &Status) -> Result<bool> {
    let Some(replication) = &status.replication else {
        return system::remove(RECEIVED).map(|()| false);
    };
    let (_, heartbeats): (String, String) =
        own.row("SHOW GLOBAL STATUS LIKE 'Slave_received_heartbeats'")?;
    let received = format!(
        "{} {} {heartbeats}",
        replication.source, replication.received
    );
    if std::fs::read_to_string(RECEIVED).ok().as_ref() != Some(&received) {
        std::fs::write(RECEIVED, received)?;
    }
    let age = std::fs::metadata(RECEIVED)?.modified()?.elapsed();
    Ok(age.is_ok_and(|it| it > MAX_SILENCE))
}

fn follow(address: &str) -> Result<()> {
    server::refuse_writes()?;
    let address = parse_address(address)?;
    ensure!(
        files::servers()?.contains(&address),
        "{address} is not in {SETTINGS}/servers. Run init with all addresses, and join again"
    );
    ensure!(
        files::setting("address")?.parse() != Ok(address),
        "{address} is this server's own address"
    );
    let _lock = files::lock()?;
    procedure::follow(&mut Server::open(Some(address))?)
}
