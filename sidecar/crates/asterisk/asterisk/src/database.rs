//! Asks the databases through Asterisk, and has Asterisk read them: at a promotion, and after it has loaded modules without them.
//! `config/src/reading/databases.rs` has the queries, `config/src/overlays/shared_tables.rs` what a standby does not see.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use pbx_asterisk_config::database_failures::{CACHED_FAILURE, failures_in, is_failure};
use pbx_asterisk_config::{ChangedFiles, Connection, Query};
use pbx_crds::backoff::Backoff;
use pbx_crds::error_chain::chain;
use pbx_support::{fs, tcp_table};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::ami_client::{Ami, AmiError, Message, SequentialAmi};
use crate::qualify::reload_aors;
use crate::reloads::UnderWay;
use crate::trial::LOG_DELAY;
use crate::{BootedAsterisk, BuiltConfig, responses};

/// A query on a connection that a database's failover has left dead returns only when TCP gives up. After this time another is made.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
const TRIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between queries while a database is awaited. Each failure is a line in Asterisk's log.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a reload that has not reached its database, doubled each time.
const MIN_RELOAD_PAUSE: Duration = Duration::from_secs(2);
const MAX_RELOAD_PAUSE: Duration = Duration::from_mins(5);
const MAX_DOUBTFUL_RELOADS: u32 = 2;
/// Asterisk's logger has written an error by then.
const ERROR_DELAY: Duration = Duration::from_millis(30);
/// The kernel's list of connections is read again for so many contacts.
const CONTACTS_PER_LIST: usize = 100;
/// The modules that read their database only when they load or reload. `res_odbc` is not among them: its reload drops the connections.
const PJSIP_READERS: [&str; 2] = ["res_pjsip.so", "res_pjsip_outbound_registration.so"];
const RECORD_READERS: [&str; 2] = ["cdr_adaptive_odbc.so", "cel_odbc.so"];
const NO_OVERLOAD_TRIGGER: &str = "taskprocessor_overload_trigger = none\n";

/// Why a database has not answered.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    /// Asterisk's own words, fit for the status.
    #[error("{0}")]
    Failed(String),
    /// The same for a table that is missing or not granted, while those of endpoints and AORs answer.
    #[error("{0}")]
    NoTable(String),
    /// Asterisk has not made the query.
    #[error(transparent)]
    NotAsked(#[from] AmiError),
}

/// Also for a table that is missing, or a driver.
fn tells_why_query_failed(source: &str, message: &str) -> bool {
    let parts = [
        "returned an error",
        "Query Failed because",
        "engine is not available",
    ];
    let is_of_database = ["res_odbc.c", "res_config_pgsql.c", "config.c"].contains(&source);
    // That only repeats an earlier failure.
    let is_cached = message.contains(CACHED_FAILURE);
    is_failure(source, message) && !is_cached
        || is_of_database && parts.iter().any(|part| message.contains(part))
}

fn tells_of_missing_table(source: &str, message: &str) -> bool {
    // SQL's class 42 has unknown tables and missing rights. The native driver logs only the text.
    let parts = ["returned an error: 42", "does not exist"];
    tells_why_query_failed(source, message) && parts.iter().any(|part| message.contains(part))
}

async fn prints_row(ami: &SequentialAmi, command: &str) -> Result<bool, AmiError> {
    let response = ami.action("Command", &[("Command", command)]).await?;
    let mut lines = response.message.all("Output").peekable();
    // `realtime load` always prints something. Asterisk collects that in a file of /tmp, and sends an empty line if its disk is full.
    if lines.peek().is_none_or(|line| line.is_empty()) {
        return Err(AmiError::Refused {
            action: command.to_owned(),
            message: "it has no output, as when the disk of /tmp is full".to_owned(),
        });
    }
    Ok(lines.any(|line| line.contains("Column Name")))
}

impl BuiltConfig {
    /// Has Asterisk make one query. The caller applies a timeout.
    pub async fn ask_database(&self, connection: &Connection) -> Result<(), DatabaseError> {
        let ami = &self.sequential_ami();
        let (all, essential) = match &connection.query {
            Query::Commands { all, essential } => (all, essential),
            Query::Port { address, .. } => {
                let connected = TcpStream::connect(address.clone()).await;
                return connected
                    .map(drop)
                    .map_err(|error| DatabaseError::Failed(error.to_string()));
            }
        };
        if prints_row(ami, all).await? {
            return Ok(());
        }
        sleep(ERROR_DELAY).await;
        let log = self.snapshot.log_channel();
        let Some(why) = log.last_message(tells_why_query_failed) else {
            let why = "a query fails, and Asterisk logs no reason: see `odbc show` on its console";
            return Err(DatabaseError::Failed(why.to_owned()));
        };
        let lacks_table = log.last_message(tells_of_missing_table).as_ref() == Some(&why);
        Err(if lacks_table && prints_row(ami, essential).await? {
            DatabaseError::NoTable(why)
        } else {
            DatabaseError::Failed(why)
        })
    }

    /// For the trial of changed files: a message on the first database that does not answer.
    pub async fn unreachable_database(&self) -> Option<String> {
        for connection in &self.snapshot.databases.connections {
            let why = match timeout(TRIAL_TIMEOUT, self.ask_database(connection)).await {
                Ok(Err(DatabaseError::Failed(why))) => why,
                Ok(_) => continue,
                Err(_) => "a query has no answer".to_owned(),
            };
            return Some(format!(
                "Asterisk gets nothing from the database {} with it: {why}",
                connection.name
            ));
        }
        None
    }

    /// Returns once the databases that calls need have answered, or cannot be asked.
    pub async fn wait_for_needed_databases(&self) {
        self.wait_for_databases(|connection| connection.is_needed)
            .await;
    }

    async fn wait_for_databases(&self, is_wanted: fn(&Connection) -> bool) {
        for connection in self
            .snapshot
            .databases
            .connections
            .iter()
            .filter(|it| is_wanted(it))
        {
            loop {
                match timeout(QUERY_TIMEOUT, self.ask_database(connection)).await {
                    Ok(
                        Ok(())
                        | Err(
                            DatabaseError::NoTable(_)
                            | DatabaseError::NotAsked(AmiError::Refused { .. }),
                        ),
                    ) => break,
                    Ok(Err(_)) | Err(_) => sleep(POLL_INTERVAL).await,
                }
            }
        }
    }

    /// Lets the Asterisk that has begun to serve see the shared tables. Phones are refused until then.
    pub async fn show_shared_tables(&self, booted: &BootedAsterisk) {
        let shared = &self.snapshot.databases.shared;
        if shared.is_empty() {
            return;
        }
        if let Err(error) = fs::write(
            pbx_asterisk_config::serving_file(&self.snapshot.config_dir),
            &shared.serving_mappings,
        ) {
            tracing::error!(%error, "cannot write into asterisk.configDir: phones in the database may be refused until the traffic has arrived");
        }
        while let Err(error) = booted.ami.reload_modules(&["extconfig"]).await {
            tracing::error!(%error, "cannot reload extconfig.conf: phones in the database are refused");
            sleep(POLL_INTERVAL).await;
        }
        for cache in &shared.caches {
            let command = format!(
                "sorcery memory cache expire {}",
                pbx_syntax::cli_word(cache)
            );
            if let Err(error) = booted.ami.command(&command).await {
                tracing::warn!(%error, cache, "cannot expire a cache of sorcery.conf");
            }
        }
    }

    /// Undoes that for the next start of a standby's Asterisk.
    pub(crate) fn hide_shared_tables(&self) {
        if let Err(error) =
            fs::remove_file(pbx_asterisk_config::serving_file(&self.snapshot.config_dir))
            && error.kind() != ErrorKind::NotFound
        {
            tracing::error!(%error, "cannot hide the shared tables: this standby may delete the phones' contacts");
        }
    }

    /// Has Asterisk register the trunks of the shared tables, give each endpoint its state, and qualify the contacts. It serves meanwhile.
    /// `has_all_aors` is notified once it has the AORs of pjsip.conf that a standby lacks.
    ///
    /// This cannot be done AOR by AOR: for each one that is new to Asterisk, `pjsip reload qualify aor` reads all endpoints.
    pub async fn read_shared_tables(&self, has_all_aors: &Notify) {
        let shared = &self.snapshot.databases.shared;
        // The trunks of the files must not wait for the reload of thousands of AORs.
        let mut trunk_modules = self.snapshot.trunks.modules_to_reload();
        trunk_modules.extend(shared.trunk_modules());
        let reload = async |ami: &Ami| {
            let mut outcome = ami.reload_modules(&trunk_modules).await;
            if shared.needs_reload_for_phones() {
                outcome = outcome.and(reload_aors(ami).await);
                has_all_aors.notify_one();
            }
            if shared.has_phones() {
                outcome = outcome.and(ami.reload_modules(&["res_pjsip.so"]).await);
            }
            outcome
        };
        if shared.has_phones() || shared.trunk_modules().next().is_some() {
            self.reload_phones(reload).await;
            tracing::info!("Asterisk has read the shared tables");
        }
    }

    /// Runs a reload to which all AORs of the shared tables may be new. Until it ends, it leaves a task for each contact in a queue. From 5,000 of them
    /// on, or fewer in the queues of events, Asterisk would take itself for overloaded and ignore every new request.
    async fn reload_phones(&self, reload: impl AsyncFn(&Ami) -> Result<(), AmiError>) {
        self.set_reading_options(NO_OVERLOAD_TRIGGER);
        self.repeat_until_reached(|it| it.is_needed, reload).await;
        if !self.snapshot.databases.shared.has_phones() {
            return;
        }
        if let Err(error) = self.wait_for_backlog().await {
            tracing::warn!(%error, "Asterisk is still overloaded after it has read the phones");
        }
        self.set_reading_options("");
        self.repeat_until_reached(|it| it.is_needed, reload_aors)
            .await;
    }

    /// They hold from the next reload of PJSIP's files on.
    fn set_reading_options(&self, options: &str) {
        let file = pbx_asterisk_config::reading_options_file(&self.snapshot.config_dir);
        if self.snapshot.databases.shared.has_phones()
            && let Err(error) = fs::write(file, options)
        {
            tracing::error!(%error, "cannot write into asterisk.configDir: Asterisk may ignore requests while it reads the phones, or lack its protection from overload");
        }
    }

    /// Has the logger ask for the columns of a shared `queue_log`, as it does at its start. Without that it writes an older layout.
    pub async fn open_queue_log(&self) {
        if self.snapshot.databases.shared.has_queue_log() {
            let reload = async |ami: &Ami| ami.command("logger reload").await.map(drop);
            self.repeat_until_reached(|_| true, reload).await;
        }
    }

    /// Returns once the modules that loaded without their database have read it.
    pub async fn read_databases_again(&self) {
        // First, so that a database of call records that stays away does not keep the phones' from being read.
        if self.snapshot.databases.is_needed() {
            self.reload_phones(async |ami| self.reload_for_calls(ami).await)
                .await;
        }
        self.repeat_until_reached(|_| true, async |ami| self.reload_for_records(ami).await)
            .await;
        tracing::info!("the database is back, and Asterisk has read it");
    }

    async fn reload_for_calls(&self, ami: &Ami) -> Result<(), AmiError> {
        let static_files = ChangedFiles::named(self.snapshot.databases.static_files.clone());
        reload_running(ami, |module| {
            PJSIP_READERS.contains(&module) || static_files.concern(module)
        })
        .await?;
        ami.load_stopped_modules(|module| static_files.concern(module))
            .await
    }

    async fn reload_for_records(&self, ami: &Ami) -> Result<(), AmiError> {
        let running = reload_running(ami, |module| RECORD_READERS.contains(&module)).await?;
        // A reload of these does nothing while their file is unchanged.
        for connection in &self.snapshot.databases.connections {
            if let Query::Port { module, .. } = connection.query
                && running.contains(&format!("{module}.so"))
            {
                for step in ["unload", "load"] {
                    ami.action("ModuleLoad", &[("Module", module), ("LoadType", step)])
                        .await?;
                }
            }
        }
        Ok(())
    }

    /// Runs `reload` when the databases answer, and again if Asterisk has lost one meanwhile. Only its log tells: it takes that table for empty.
    async fn repeat_until_reached(
        &self,
        is_wanted: fn(&Connection) -> bool,
        reload: impl AsyncFn(&Ami) -> Result<(), AmiError>,
    ) {
        let (log, mut pause, mut attempts) = (
            self.snapshot.log_channel(),
            Backoff::new(MIN_RELOAD_PAUSE, MAX_RELOAD_PAUSE),
            0,
        );
        let databases = &self.snapshot.databases;
        loop {
            self.wait_for_databases(is_wanted).await;
            let before = failures_in(&log.since_load(), databases)
                .last()
                .map(str::to_owned);
            let reloaded = self.run_reload(&reload).await;
            sleep(LOG_DELAY).await;
            let is_logged = failures_in(&log.since_load(), databases)
                .last()
                .is_some_and(|last| Some(last) != before.as_deref());
            // The log does not name the connection. While one that is not wanted is down, its failures would repeat this for ever.
            let has_failed = is_logged
                && (attempts < MAX_DOUBTFUL_RELOADS
                    || self.snapshot.databases.connections.iter().all(is_wanted));
            attempts += 1;
            match reloaded {
                Err(error @ AmiError::Refused { .. })
                    if !has_failed && !error.is_reload_under_way() =>
                {
                    return tracing::warn!(%error, "a module has not read its database");
                }
                Ok(()) if !has_failed => return,
                Ok(()) => {
                    tracing::warn!("Asterisk has lost its database during a reload: trying again");
                }
                Err(error) => {
                    tracing::warn!(%error, "Asterisk has not read its database: trying again");
                }
            }
            sleep(pause.pause()).await;
        }
    }

    /// Deletes the shared contacts whose connections ended with the previous active. They would be dialled, and count towards `max_contacts`.
    /// `node` is this node's name, and `nodes` has those of all.
    pub async fn remove_dead_contacts(&self, node: &str, nodes: &[String]) {
        let mut pause = Backoff::new(MIN_RELOAD_PAUSE, MAX_RELOAD_PAUSE);
        while self.snapshot.databases.shared.has_contacts() {
            let Err(error) = self.try_remove_dead_contacts(node, nodes).await else {
                return;
            };
            tracing::warn!(
                error,
                "contacts of dead connections are still in the database"
            );
            sleep(pause.pause()).await;
        }
    }

    async fn try_remove_dead_contacts(&self, node: &str, nodes: &[String]) -> Result<(), String> {
        let mut ari = self.own_ari()?;
        // It gives Asterisk the same work for each contact as a reload does.
        let list = self.run_reload(async |ami| {
            let _under_way = UnderWay::begin();
            ami.action("PJSIPShowContacts", &[]).await
        });
        let contacts = match list.await {
            // There are none.
            Err(AmiError::Refused { .. }) => return Ok(()),
            answer => answer.map_err(|error| chain(&error))?.entries,
        };
        let ami = self.sequential_ami();
        let settings = ami.action("CoreSettings", &[]);
        let settings = settings.await.map_err(|error| chain(&error))?.message;
        let servers = system_names(settings.get("SystemName").unwrap_or_default(), node, nodes);
        let own = contacts.iter().filter(|it| is_registered_at(it, &servers));
        let bound: Vec<_> = own.filter_map(connection_of).collect();
        for contacts in bound.chunks(CONTACTS_PER_LIST) {
            let live: BTreeSet<SocketAddr> =
                tcp_table::connections().map(|(_, remote)| remote).collect();
            for (id, _) in contacts.iter().filter(|(_, remote)| !live.contains(remote)) {
                ari.remove_contact(id)
                    .await
                    .map_err(|error| chain(&error))?;
            }
        }
        Ok(())
    }
}

/// Reloads the running modules for which `is_wanted` holds. Returns all that run.
async fn reload_running(
    ami: &Ami,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<BTreeSet<String>, AmiError> {
    let running = responses::modules(&ami.command("module show").await?, true);
    let modules = running
        .iter()
        .map(String::as_str)
        .filter(|module| is_wanted(module));
    ami.reload_modules(&modules.collect::<Vec<_>>()).await?;
    Ok(running)
}

/// The `systemname` of each node, given this node's. With `autosystemname` or a placeholder it has the node's name in it.
fn system_names(own: &str, node: &str, nodes: &[String]) -> BTreeSet<String> {
    let of_nodes = nodes.iter().map(|other| own.replace(node, other));
    of_nodes.chain([own.to_owned()]).collect()
}

/// Another server may share the table. Asterisk tells its own contacts in the same way (`prune_boot_contacts_cb`).
fn is_registered_at(contact: &Message, servers: &BTreeSet<String>) -> bool {
    contact
        .get("RegServer")
        .is_some_and(|server| servers.contains(server))
}

/// The name of a contact that ends with its connection, and that connection's remote end, which is in its URI.
fn connection_of(contact: &Message) -> Option<(&str, SocketAddr)> {
    if contact.get("PruneOnBoot")? != "yes" {
        return None;
    }
    let uri = contact.get("Uri")?;
    let (_, host) = uri.split_once('@').or(uri.split_once(':'))?;
    Some((
        contact.get("ObjectName")?,
        host.split(';').next()?.parse().ok()?,
    ))
}

#[cfg(test)]
mod tests {
    use pbx_asterisk_config::Databases;

    use super::*;
    use crate::ami_client::read_messages;

    #[test]
    fn only_a_contact_that_is_bound_to_a_connection_has_one() {
        let of = |uri: &str, prune: &str| {
            let text = format!(
                "Event: ContactList\r\nObjectName: 1;@a\r\nUri: {uri}\r\nPruneOnBoot: {prune}\r\n\r\n"
            );
            connection_of(&read_messages(&text)[0]).map(|(_, remote)| remote.to_string())
        };
        assert_eq!(
            of("sip:1@192.0.2.7:4000;transport=TCP", "yes").unwrap(),
            "192.0.2.7:4000"
        );
        assert_eq!(
            of("sips:[2001:db8::7]:4000", "yes").unwrap(),
            "[2001:db8::7]:4000"
        );
        assert_eq!(of("sip:1@192.0.2.7:4000", "no"), None);
    }

    #[test]
    fn failed_statement_is_no_failed_connection() {
        let log = "[Jan  1 10:00:00] WARNING[7] res_odbc.c: res_odbc: Error SQLConnect=-1 errno=101 [unixODBC]refused\n\
                   [Jan  1 10:00:00] WARNING[7] res_odbc.c: SQL Execute returned an error: 42P01: no such table\n";
        assert_eq!(failures_in(log, &Databases::default()).count(), 1);
    }

    #[test]
    fn failure_of_a_driver_counts_only_if_the_files_use_it() {
        let log = "[Jan  1 10:00:00] ERROR[7] res_config_pgsql.c: PostgreSQL RealTime: Failed to connect database asterisk on : \n";
        for (driver, count) in [("odbc", 0), ("pgsql", 1)] {
            let databases = Databases {
                drivers: [driver.to_owned()].into(),
                ..Databases::default()
            };
            assert_eq!(failures_in(log, &databases).count(), count);
        }
    }

    #[test]
    fn contact_of_another_server_is_not_the_clusters() {
        let nodes = ["a".to_owned(), "b".to_owned()];
        for (own, server, is_own) in [
            ("", "", true),
            ("", "branch", false),
            ("main", "main", true),
            ("main", "", false),
            ("pbx-a", "pbx-b", true),
            ("pbx-a", "pbx-c", false),
        ] {
            let text = format!("Event: ContactList\r\nRegServer: {server}\r\n\r\n");
            let servers = system_names(own, "a", &nodes);
            assert_eq!(
                is_registered_at(&read_messages(&text)[0], &servers),
                is_own,
                "{own} {server}"
            );
        }
    }
}
