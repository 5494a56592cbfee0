//! Reads the definitions of a server's databases and of all that is in them, and writes them as the statements of a dump.
//!
//! Each is written as one escaped string, which `EXECUTE IMMEDIATE` runs. So nothing in a definition decides where it ends.

use std::io::Write;
use std::sync::LazyLock;

use anyhow::{Context, Result};
use regex::bytes::Regex;

use super::client::Session;
use super::connection::{SYSTEM_DATABASES, escaped, literal, quoted};
use super::statements::{RUN_DEFINITION, RUN_TABLE};
use crate::system::warn;

/// The session that imports a dump.
pub const SESSION: &str = "SET NAMES utf8mb4, sql_mode = 'NO_AUTO_VALUE_ON_ZERO', time_zone = '+00:00', foreign_key_checks = 0";

/// Their rows are in other tables or on other servers.
const ENGINES_WITHOUT_ROWS: &str =
    "'MRG_MyISAM', 'CONNECT', 'OQGRAPH', 'SPIDER', 'VP', 'FEDERATED'";
/// The database, table, routine, trigger or event does not exist.
const GONE: &str = "1049, 1146, 1305, 1360, 1539";
/// The table was made or rebuilt after the snapshot.
const TOO_NEW: &str = "1412";
/// A view compares columns whose collations no longer fit. MariaDB then does not even show it.
const MIXED_COLLATIONS: &str = "1267, 1270, 1271";

static COUNTER: LazyLock<Regex> =
    LazyLock::new(|| Regex::new("(?-u) AUTO_INCREMENT=[0-9]+").expect("the pattern is valid"));

/// The session in which a view, routine, trigger or event was made, and which MariaDB stores with it.
#[derive(Clone, PartialEq, Eq)]
pub struct Origin {
    pub sql_mode: String,
    pub character_set: String,
    pub collation: String,
    pub database_collation: String,
    pub time_zone: String,
}

impl Origin {
    /// The statement that gives a session all this but the database's collation.
    pub fn assignments(&self) -> String {
        let [mode, character_set, collation, zone] = [
            &self.sql_mode,
            &self.character_set,
            &self.collation,
            &self.time_zone,
        ]
        .map(|it| String::from_utf8_lossy(&escaped(it.as_bytes())).into_owned());
        format!(
            "SET sql_mode = {mode}, character_set_client = {character_set}, collation_connection = {collation}, time_zone = {zone}"
        )
    }
}

pub fn set_collation(collation: &str) -> String {
    format!("ALTER DATABASE COLLATE {}", quoted(collation))
}

#[derive(Clone, PartialEq, Eq)]
struct Database {
    name: String,
    collation: String,
    text: Vec<u8>,
}

pub struct Table {
    pub database: String,
    pub name: String,
    pub has_rows: bool,
    text: Vec<u8>,
    /// Of a sequence.
    next_value: Option<i128>,
    triggers: Vec<Definition>,
}

#[derive(PartialEq, Eq)]
struct Definition {
    database: Database,
    /// `TRIGGER`, `VIEW` and so on.
    kind: String,
    name: String,
    origin: Origin,
    text: Vec<u8>,
}

#[derive(PartialEq, Eq)]
pub struct Schema {
    databases: Vec<Database>,
    /// Each with its database. Sequences come first, since a column's default can name one.
    pub tables: Vec<(String, String)>,
    /// All but triggers, in an order in which they can be made.
    definitions: Vec<Definition>,
    unreadable_views: Vec<String>,
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// `statement`, which at one of these errors gives way to `fallback`. An error would end the session.
fn tolerating(errors: &str, statement: &str, fallback: &str) -> String {
    format!("BEGIN NOT ATOMIC DECLARE EXIT HANDLER FOR {errors} {fallback}; {statement}; END")
}

/// `None` if it is gone, or is a view that MariaDB does not show.
fn show_create<const N: usize>(server: &mut Session, object: &str) -> Result<Option<[Vec<u8>; N]>> {
    let errors = format!("{GONE}, {MIXED_COLLATIONS}");
    let rows = server.columns(&tolerating(
        &errors,
        &format!("SHOW CREATE {object}"),
        "DO 0",
    ));
    rows.map(|mut it| it.pop())
        .with_context(|| format!("the definition of {object} cannot be read"))
}

pub fn is_in_snapshot(server: &mut Session, (database, name): &(String, String)) -> Result<bool> {
    let table = format!("{}.{}", quoted(database), quoted(name));
    let read = format!("SET @row = (SELECT 1 FROM {table} LIMIT 1)");
    let failures = server.rows(&tolerating(
        &format!("{GONE}, {TOO_NEW}"),
        &read,
        "SELECT 1",
    ))?;
    Ok(failures.is_empty())
}

impl Schema {
    pub fn read(server: &mut Session) -> Result<Self> {
        let mut schema = Self {
            databases: Vec::new(),
            tables: Vec::new(),
            definitions: Vec::new(),
            unreadable_views: Vec::new(),
        };
        for [name, collation] in server.texts(&format!(
            "SELECT schema_name, default_collation_name FROM information_schema.schemata WHERE BINARY schema_name NOT IN ({SYSTEM_DATABASES}) ORDER BY BINARY schema_name"
        ))? {
            let object = format!("DATABASE IF NOT EXISTS {}", quoted(&name));
            if let Some([_, text]) = show_create(server, &object)? {
                schema.databases.push(Database { name, collation, text });
            }
        }
        let mut objects =
            server.texts("SELECT db, name, type FROM mysql.proc ORDER BY db, type, name")?;
        objects
            .extend(server.texts("SELECT db, name, 'EVENT' FROM mysql.event ORDER BY db, name")?);
        for [database, name, kind] in server.texts(&format!(
            "SELECT table_schema, table_name, table_type FROM information_schema.tables WHERE BINARY table_schema NOT IN ({SYSTEM_DATABASES})
                ORDER BY table_type <> 'SEQUENCE', BINARY table_schema, BINARY table_name"
        ))? {
            if kind == "VIEW" {
                objects.push([database, name, kind]);
            } else {
                schema.tables.push((database, name));
            }
        }
        for [database, name, kind] in objects {
            let Some(database) = schema.databases.iter().find(|it| it.name == database) else {
                continue;
            };
            match Definition::read(server, database, &kind, &name)? {
                None if kind == "VIEW" => schema
                    .unreadable_views
                    .push(format!("{}.{name}", database.name)),
                definition => schema.definitions.extend(definition),
            }
        }
        schema.definitions = with_views_in_order(schema.definitions);
        Ok(schema)
    }

    /// `None` if there is no such table any more. In a transaction, nobody can alter it afterwards.
    pub fn read_table(
        &self,
        server: &mut Session,
        (database, name): &(String, String),
    ) -> Result<Option<Table>> {
        let Some(database) = self.databases.iter().find(|it| it.name == *database) else {
            return Ok(None);
        };
        let table = format!("{}.{}", quoted(&database.name), quoted(name));
        let lock = tolerating(GONE, &format!("SELECT 1 FROM {table} LIMIT 0"), "SELECT 1");
        if !server.columns::<1>(&lock)?.is_empty() {
            return Ok(None);
        }
        let (of_database, of_table) = (literal(&database.name), literal(name));
        let mut kinds = server.texts(&format!(
            "SELECT table_type, engine IN ({ENGINES_WITHOUT_ROWS}) FROM information_schema.tables WHERE table_schema = {of_database} AND table_name = {of_table}"
        ))?;
        let Some([kind, lacks_rows]) = kinds.pop().filter(|[kind, _]| kind != "VIEW") else {
            return Ok(None);
        };
        let (kind, next_value) = if kind == "SEQUENCE" {
            let query = format!("SELECT next_not_cached_value FROM {table}");
            ("SEQUENCE", Some(server.value(&query)?))
        } else {
            ("TABLE", None)
        };
        let Some([_, text]) = show_create(server, &format!("{kind} {table}"))? else {
            return Ok(None);
        };
        let mut triggers = Vec::new();
        for [trigger] in server.texts(&format!(
            "SELECT CONCAT('.', trigger_name) FROM information_schema.triggers WHERE event_object_schema = {of_database} AND event_object_table = {of_table}
                ORDER BY action_order, BINARY trigger_name"
        ))? {
            // With the dot, no name looks like the end of an answer.
            triggers.extend(Definition::read(server, database, "TRIGGER", &trigger[1..])?);
        }
        Ok(Some(Table {
            database: database.name.clone(),
            name: name.clone(),
            has_rows: next_value.is_none() && lacks_rows != "1",
            text,
            next_value,
            triggers,
        }))
    }

    pub fn write_databases(&self, out: &mut impl Write, drops_databases: bool) -> Result<()> {
        writeln!(out, "{SESSION};")?;
        for Database { name, text, .. } in &self.databases {
            if drops_databases {
                writeln!(out, "DROP DATABASE IF EXISTS {};", quoted(name))?;
            }
            // Its only free text is the comment, which MariaDB escapes.
            out.write_all(&[text, &b";\n"[..]].concat())?;
        }
        Ok(())
    }

    /// What comes after the rows of `tables`, so that no trigger fires for them.
    pub fn write_rest(&self, out: &mut impl Write, tables: &[Table]) -> Result<()> {
        for view in &self.unreadable_views {
            warn(&format!(
                "the view {view} is left out, since MariaDB cannot show its definition. SHOW CREATE VIEW says why: correct that on the active"
            ));
        }
        let triggers = tables.iter().flat_map(|it| &it.triggers);
        self.definitions
            .iter()
            .chain(triggers)
            .try_for_each(|it| it.write(out))
    }
}

fn write_assignment(out: &mut impl Write, variable: &str, text: &[u8]) -> Result<()> {
    write!(out, "SET {variable} = _binary")?;
    out.write_all(&escaped(text))?;
    Ok(writeln!(out, ";")?)
}

impl Table {
    /// Whether both have the same definition and triggers.
    pub fn is_like(&self, other: &Self) -> bool {
        let [own, others] = [self, other].map(|it| COUNTER.replace_all(&it.text, b""));
        own == others && self.triggers == other.triggers
    }

    pub fn write(&self, out: &mut impl Write, drops_databases: bool) -> Result<()> {
        let (database, name) = (quoted(&self.database), quoted(&self.name));
        writeln!(out, "USE {database};\nDROP TABLE IF EXISTS {name};")?;
        if !drops_databases {
            writeln!(out, "DROP VIEW IF EXISTS {name};")?;
        }
        write_assignment(out, "@table", &self.text)?;
        writeln!(out, "{RUN_TABLE};")?;
        if let Some(value) = self.next_value {
            writeln!(out, "DO SETVAL({name}, {value}, 0);")?;
        }
        Ok(())
    }
}

impl Definition {
    fn read(
        server: &mut Session,
        database: &Database,
        kind: &str,
        name: &str,
    ) -> Result<Option<Self>> {
        let object = format!("{kind} {}.{}", quoted(&database.name), quoted(name));
        let utc = b"+00:00".to_vec();
        let shown = match kind {
            "VIEW" => show_create(server, &object)?.map(|[_, create, character_set, collation]| {
                let of_database = database.collation.clone().into_bytes();
                [vec![], utc, create, character_set, collation, of_database]
            }),
            "EVENT" => show_create::<7>(server, &object)?.map(|[_, columns @ ..]| columns),
            _ => show_create(server, &object)?.map(
                |[_, mode, create, character_set, collation, of_database]| {
                    [mode, utc, create, character_set, collation, of_database]
                },
            ),
        };
        let Some([mode, zone, create, character_set, collation, of_database]) = shown else {
            return Ok(None);
        };
        Ok(Some(Self {
            database: database.clone(),
            origin: Origin {
                sql_mode: text(&mode),
                character_set: text(&character_set),
                collation: text(&collation),
                database_collation: text(&of_database),
                time_zone: text(&zone),
            },
            // A trigger is dropped with its table, and its text may have IF NOT EXISTS.
            text: match create.strip_prefix(b"CREATE ") {
                Some(rest) if kind != "TRIGGER" => [b"CREATE OR REPLACE ", rest].concat(),
                _ => create,
            },
            kind: kind.into(),
            name: name.into(),
        }))
    }

    fn write(&self, out: &mut impl Write) -> Result<()> {
        writeln!(out, "USE {};", quoted(&self.database.name))?;
        if self.kind == "VIEW" {
            writeln!(out, "DROP TABLE IF EXISTS {};", quoted(&self.name))?;
        }
        let is_altered = self.origin.database_collation != self.database.collation;
        if is_altered {
            writeln!(out, "{};", set_collation(&self.origin.database_collation))?;
        }
        write_assignment(out, "@definition", &self.text)?;
        let assignments = self.origin.assignments();
        writeln!(out, "{assignments};\n{RUN_DEFINITION};\n{SESSION};")?;
        if is_altered {
            writeln!(out, "{};", set_collation(&self.database.collation))?;
        }
        Ok(())
    }

    /// MariaDB prints the tables of a view with their databases.
    fn may_select_from(&self, other: &Self) -> bool {
        let name = format!("{}.{}", quoted(&other.database.name), quoted(&other.name));
        other.kind == "VIEW"
            && self
                .text
                .windows(name.len())
                .any(|it| it == name.as_bytes())
    }
}

/// Puts each view behind those that it selects from, for whoever loads the dump with `mariadb`.
fn with_views_in_order(definitions: Vec<Definition>) -> Vec<Definition> {
    let (mut views, mut ordered): (Vec<_>, Vec<_>) =
        definitions.into_iter().partition(|it| it.kind == "VIEW");
    while !views.is_empty() {
        let is_ready = |view: &Definition| {
            !views
                .iter()
                .any(|it| it != view && view.may_select_from(it))
        };
        let next = views.iter().position(is_ready).unwrap_or(0);
        ordered.push(views.remove(next));
    }
    ordered
}
