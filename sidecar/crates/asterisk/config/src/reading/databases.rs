//! The databases that the files name, and the queries by which the sidecar asks them through Asterisk. Pure.
//!
//! `realtime load` prints the same for no row as for an error. So the sidecar adds a family whose table is a subquery that always has one row.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use crate::overlays::overrides::{self, SELF_DOMAIN, SELF_ENDPOINT, self_endpoint};
use crate::overlays::queue_log::QUEUE_LOG;
use crate::overlays::shared_tables::SharedTables;
use crate::overlays::trunks::is_variable;
use crate::reading::cdr::{self, CdrWait};
use crate::reading::extconfig::{EXTCONFIG, Mapping, RealtimeMappings};
use crate::reading::parser;
use crate::reading::sorcery::{SORCERY, Stores, realtime_family};
use crate::reading::sources::{Files, Sources};
use crate::reading::tree::{OnUnresolved, Section, Tree};

use data_encoding::HEXLOWER;

/// How the names of the sidecar's families begin. All its lines follow the first of them.
const OWN_FAMILY: &str = "pbx-ha-";
const SQL_DRIVERS: [&str; 3] = ["odbc", "pgsql", "mysql"];
/// Every call reads these.
const CALL_OBJECTS: [&str; 5] = ["endpoint", "auth", "aor", "contact", "identify"];
/// No phone is served without these. An office can do without the tables of the others.
const ESSENTIAL_OBJECTS: [&str; 2] = ["endpoint", "aor"];
/// Asterisk keeps 255 bytes of a table's name, and the rest of the subquery takes 44.
const MAX_TABLES_BYTES: usize = 200;
const RES_ODBC: &str = "res_odbc.conf";
const ODBC_INI: &str = "odbc.ini";
const SELF_FILE: &str = "pbx-ha-endpoint.conf";
/// The files that say how a database is reached.
const CONNECTION_FILES: [&str; 7] = [
    ODBC_INI,
    RES_ODBC,
    EXTCONFIG,
    "res_pgsql.conf",
    "res_config_mysql.conf",
    "cdr_pgsql.conf",
    "cel_pgsql.conf",
];
/// The file, its option that names a class of `res_odbc.conf`, and whether calls need that.
const ODBC_USERS: [(&str, &str, bool); 7] = [
    ("cdr_adaptive_odbc.conf", "connection", false),
    ("cdr_odbc.conf", "dsn", false),
    ("cel_odbc.conf", "connection", false),
    ("func_odbc.conf", "dsn", true),
    ("func_odbc.conf", "readhandle", true),
    ("func_odbc.conf", "writehandle", true),
    ("voicemail.conf", "odbcstorage", true),
];

/// What a configuration keeps in databases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct Databases {
    /// Each connection that is in use.
    pub connections: Vec<Connection>,
    /// The drivers of those connections and tables, such as `ldap` or `cdr_pgsql`.
    pub drivers: BTreeSet<String>,
    /// How long Asterisk may collect call records before it writes them (`batch` of cdr.conf).
    pub batch_time: Duration,
    /// What the CDR engine waits for.
    pub cdr_wait: CdrWait,
    /// A database or a file of the owner's own layout gets the call records.
    pub has_cdr_beside_csv: bool,
    /// Each table of extconfig.conf. One may be locked while its connection answers.
    pub tables: Vec<Table>,
    /// Asterisk resolves the hosts of `identify` objects at every request.
    pub has_identifies: bool,
    /// Agents stay logged in to queues that are in a table (`persistentmembers`).
    pub has_persistent_members: bool,
    /// The files that extconfig.conf maps. Their modules read them only when they load.
    pub static_files: BTreeSet<String>,
    /// A standby sees AORs that are not in pjsip.conf, such as those of AstDB, and qualifies their contacts.
    pub standby_has_stored_aors: bool,
    /// What a standby does not see.
    pub shared: SharedTables,
}

/// A way to a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connection {
    /// The driver and its name for the database: `odbc office`.
    pub name: String,
    /// Calls fail without it. Not so if it has only call records, or if another takes its place.
    pub is_needed: bool,
    /// How it is asked.
    pub query: Query,
}

/// How a database is asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// Commands of Asterisk's console that print one row.
    Commands {
        /// Reads all tables that a call reads.
        all: String,
        /// Reads only those of endpoints and AORs.
        essential: String,
    },
    /// Asterisk has no command that makes this module ask, so the sidecar only connects to its host and port.
    Port {
        /// The module.
        module: &'static str,
        /// Its server.
        address: (String, u16),
    },
}

/// A table of extconfig.conf.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    /// For messages.
    pub name: String,
    /// Calls read it.
    pub is_needed: bool,
    /// A command of Asterisk's console that reads no row of it.
    pub command: String,
}

impl Databases {
    /// Reads both copies of a snapshot. One that an earlier release has built has no queries.
    pub(crate) fn read(active: &Files, standby: &Files) -> Self {
        let (mut found, own_lines) = Self::of(active);
        let mappings = RealtimeMappings::read(active).unwrap_or_default();
        if own_lines
            .iter()
            .any(|line| mappings.of(&line.family).is_empty())
        {
            found = Self::default();
        } else {
            found.shared = SharedTables::read(active, standby);
        }
        found.cdr_wait = cdr::wait(active);
        found.has_cdr_beside_csv = cdr::has_backend_beside_csv(active);
        let is_hidden = |store| found.shared.has_aors() && realtime_family(store).is_some();
        let stores = Stores::read(active);
        found.standby_has_stored_aors = stores
            .of_object("aor")
            .any(|store| !store.starts_with("config,pjsip.conf") && !is_hidden(store));
        found
    }

    /// Whether calls need a database.
    pub fn is_needed(&self) -> bool {
        self.connections.iter().any(|it| it.is_needed) || self.has_configuration()
    }

    /// Whether endpoints, the dialplan or the like are in one.
    pub fn has_configuration(&self) -> bool {
        self.tables.iter().any(|it| it.is_needed)
    }

    /// With the lines of extconfig.conf that the queries need.
    fn of(files: &Files) -> (Self, Vec<Mapping>) {
        let (mappings, stores) = (users_mappings(files), Stores::read(files));
        let (mut found, mut own_lines) = (Self::default(), Vec::new());
        let mut needs = odbc_classes(files);
        let families = mappings
            .lines
            .iter()
            .map(|line| line.family.to_ascii_lowercase());
        for family in families.collect::<BTreeSet<_>>() {
            let lines = mappings.of(&family);
            // Asterisk's sample has lines for all of PJSIP's tables, and sorcery.conf decides which are used. SQLite is a local file.
            let is_unused = family.starts_with("ps_") && !stores.uses(&family);
            let Some(first) = lines
                .first()
                .filter(|it| !is_unused && it.driver != "sqlite3")
            else {
                continue;
            };
            let is_needed = family != QUEUE_LOG;
            found
                .drivers
                .extend(lines.iter().map(|it| it.driver.clone()));
            for line in lines.iter().filter(|line| is_sql(line)) {
                *needs
                    .entry((line.driver.clone(), line.database.clone()))
                    .or_default() |= is_needed && lines.len() == 1;
            }
            let alias = own_family("table", &family);
            let condition = if is_sql(first) { "1 0" } else { "id pbx-ha" };
            found.tables.push(Table {
                name: format!(
                    "{family} of {}",
                    connection_name(&first.driver, &first.database)
                ),
                is_needed,
                command: format!("realtime load {alias} {condition}"),
            });
            own_lines.push(Mapping {
                family: alias,
                ..Mapping::clone(first)
            });
            if crate::reading::sources::is_configuration(&family) {
                found.static_files.insert(family);
            }
        }
        for ((driver, database), is_needed) in needs {
            let mut command = |kind: &str, objects: &[&str]| {
                let lines = stores
                    .families(objects)
                    .flat_map(|family| mappings.of(family));
                let lines = lines.filter(|line| line.driver == driver && line.database == database);
                let family = own_family(kind, &database);
                let command = format!("realtime load {family} n 0");
                own_lines.push(Mapping {
                    family,
                    driver: driver.clone(),
                    database: database.clone(),
                    table: one_row_of(lines.map(|line| &*line.table).collect()),
                    priority: 1,
                });
                command
            };
            found.connections.push(Connection {
                name: connection_name(&driver, &database),
                is_needed,
                query: Query::Commands {
                    all: command(&driver, &CALL_OBJECTS),
                    essential: command(&format!("essential-{driver}"), &ESSENTIAL_OBJECTS),
                },
            });
        }
        for connection in native_connections(files) {
            found.drivers.insert(connection.name.clone());
            found.connections.push(connection);
        }
        found.batch_time = cdr::batch_time(files).unwrap_or_default();
        found.has_identifies = stores.families(&["identify"]).next().is_some();
        found.has_persistent_members = !mappings.of("queues").is_empty() && keeps_members(files);
        (found, own_lines)
    }
}

/// Whether the files that say how a database is reached differ, with their includes.
pub(crate) fn connections_differ(old: &Files, new: &Files) -> bool {
    CONNECTION_FILES.into_iter().any(|root| {
        let included = Tree::load(new, root, OnUnresolved::Ignore)
            .unwrap_or_default()
            .lines;
        included
            .keys()
            .map(String::as_str)
            .chain([root])
            .any(|name| old.get(name) != new.get(name))
    })
}

/// Adds the sidecar's queries and its endpoint, and has the ODBC driver manager read the user's odbc.ini.
pub(crate) fn overlay(sources: &mut Sources, config_dir: &Path) {
    let files = &mut sources.files;
    let lines: String = Databases::of(files).1.iter().map(Mapping::line).collect();
    if !lines.is_empty() {
        append_mappings(files, &lines);
        overrides::require_modules(files, &["res_realtime.so"]);
    }
    if lines.contains("=> odbc,") {
        overrides::require_modules(files, &["res_config_odbc.so"]);
    }
    add_self_endpoint(files);
    let is_valid = Tree::load(files, RES_ODBC, OnUnresolved::Ignore).is_ok();
    if let Some(text) = files
        .get_mut(RES_ODBC)
        .filter(|_| is_valid && sources.user_files.contains(ODBC_INI))
    {
        // In front, since a class with `pre-connect` connects as soon as its section is read. The user's own [ENV] still wins.
        let first = format!(
            "[ENV] ; Added by pbx-ha.\nODBCINI => {}\n",
            config_dir.join(ODBC_INI).display()
        );
        text.splice(..0, first.into_bytes());
    }
}

pub(crate) fn append_mappings(files: &mut Files, lines: &str) {
    if let Ok(tree) = Tree::load(files, EXTCONFIG, OnUnresolved::Ignore) {
        let header = tree
            .section("settings")
            .map_or("[settings]", |_| "[settings](+)");
        overrides::append(files, EXTCONFIG, &tree, &format!("{header}\n{lines}"));
    }
}

/// extconfig.conf without the sidecar's lines.
pub(crate) fn users_mappings(files: &Files) -> RealtimeMappings {
    let mut mappings = RealtimeMappings::read(files).unwrap_or_default();
    let first_own = mappings
        .lines
        .iter()
        .position(|line| line.family.starts_with(OWN_FAMILY));
    mappings.lines.truncate(first_own.unwrap_or(usize::MAX));
    mappings
}

pub(crate) fn is_sql(mapping: &Mapping) -> bool {
    SQL_DRIVERS.contains(&&*mapping.driver)
}

/// Where endpoints are in a database, the sidecar's own comes from a file, under the first name that Asterisk looks for.
fn add_self_endpoint(files: &mut Files) {
    let Ok(tree) = Tree::load(files, SORCERY, OnUnresolved::Ignore) else {
        return;
    };
    let stores = Stores::of(&tree);
    if stores.families(&["endpoint"]).next().is_none() {
        return;
    }
    // Asterisk takes only the first store of each kind (`__ast_sorcery_object_type_insert_wizard`), so a file of the user's must serve.
    let mut in_files = stores
        .of_object("endpoint")
        .filter_map(|it| it.strip_prefix("config,"));
    let users_file = in_files
        .next()
        .and_then(|options| options.split(',').next());
    let mut endpoints = self_endpoint(&format!("{SELF_ENDPOINT}@{SELF_DOMAIN}"));
    // `disable_multi_domain` looks for the bare name alone, which pjsip.conf has already.
    if users_file != Some("pjsip.conf") {
        endpoints += &self_endpoint(SELF_ENDPOINT);
    }
    if let Some(name) = users_file {
        if files.contains_key(name)
            && let Ok(tree) = Tree::load(files, name, OnUnresolved::Ignore)
        {
            overrides::append(files, name, &tree, &endpoints);
        }
        return;
    }
    // After a cache: a list of objects ends at a cache if a store before it has given any (`ast_sorcery_retrieve_by_fields`).
    let mut lines = tree.locations.iter();
    let Some(store) = lines.find(|it| is_variable(&tree, it, "endpoint")) else {
        return;
    };
    let line = &tree.lines[&*store.file][store.line];
    let Some(text) = files
        .get_mut(&*store.file)
        .filter(|_| line.depth_after == 0)
    else {
        return;
    };
    let first = format!("endpoint=config,{SELF_FILE},criteria=type=endpoint ; Added by pbx-ha.\n");
    text.splice(line.bytes.start..line.bytes.start, first.into_bytes());
    files.insert(SELF_FILE.to_owned(), endpoints.into_bytes());
}

/// The classes of `res_odbc.conf` that other files than extconfig.conf use, and whether calls need them. Asterisk's samples name classes that are off.
fn odbc_classes(files: &Files) -> BTreeMap<(String, String), bool> {
    let load = |file| Tree::load(files, file, OnUnresolved::Ignore).unwrap_or_default();
    let is_enabled = |class: &&Section| {
        !class.is_template
            && class.values("dsn").next().is_some()
            && class.values("enabled").last().is_none_or(parser::is_true)
    };
    let classes = load(RES_ODBC);
    let enabled: Vec<_> = classes.sections.iter().filter(is_enabled).collect();
    let mut found = BTreeMap::new();
    for (file, option, is_needed) in ODBC_USERS.into_iter().filter(|_| !enabled.is_empty()) {
        for section in load(file).sections.iter().filter(|it| !it.is_template) {
            let names = section.values(option).next().unwrap_or_default();
            for name in names
                .split(',')
                .filter(|name| enabled.iter().any(|it| it.name == *name))
            {
                *found
                    .entry(("odbc".to_owned(), name.to_owned()))
                    .or_default() |= is_needed && name == names;
            }
        }
    }
    found
}

fn keeps_members(files: &Files) -> bool {
    let tree = Tree::load(files, "queues.conf", OnUnresolved::Ignore).unwrap_or_default();
    let general = tree.section("general");
    general
        .and_then(|it| it.values("persistentmembers").next())
        .is_some_and(parser::is_true)
}

/// The modules that write call records to `PostgreSQL` by themselves.
fn native_connections(files: &Files) -> impl Iterator<Item = Connection> {
    ["cdr_pgsql", "cel_pgsql"].into_iter().filter_map(|module| {
        let tree = Tree::load(files, &format!("{module}.conf"), OnUnresolved::Ignore).ok()?;
        let value = |option| tree.section("global")?.values(option).next();
        let host =
            value("hostname").filter(|host| !host.is_empty() && !host.contains(['/', ',']))?;
        let port = value("port")
            .and_then(|port| port.parse().ok())
            .unwrap_or(5432);
        Some(Connection {
            name: module.to_owned(),
            is_needed: false,
            query: Query::Port {
                module,
                address: (host.to_owned(), port),
            },
        })
    })
}

/// A subquery that reads no row of these tables, waits for their locks, and has the one row `n = 0`. It must have no comma.
fn one_row_of(tables: BTreeSet<&str>) -> String {
    let mut joined = String::new();
    for table in tables {
        let separator = if joined.is_empty() {
            ""
        } else {
            " cross join "
        };
        if joined.len() + separator.len() + table.len() <= MAX_TABLES_BYTES {
            joined.extend([separator, table]);
        }
    }
    if joined.is_empty() {
        return "(select 0 as n) p".to_owned();
    }
    format!("(select count(*) as n from {joined} where 1=0) p")
}

/// A name that is one word on Asterisk's console.
fn own_family(kind: &str, name: &str) -> String {
    let is_plain = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let name = if is_plain {
        name.to_owned()
    } else {
        HEXLOWER.encode(name.as_bytes())
    };
    format!("{OWN_FAMILY}{kind}-{name}")
}

/// The database of other drivers is an address, which may hold a password.
fn connection_name(driver: &str, database: &str) -> String {
    if !SQL_DRIVERS.contains(&driver) {
        driver.to_owned()
    } else if database.contains(char::is_whitespace) {
        format!("{driver} '{database}'")
    } else {
        format!("{driver} {database}")
    }
}

#[cfg(test)]
#[path = "databases_tests.rs"]
mod tests;
