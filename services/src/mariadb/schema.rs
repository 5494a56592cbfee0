//! Reads the definitions of a server's databases and of all that is in them, and writes them as the statements of a dump.
//!
//! Each is written as one escaped string, which `EXECUTE IMMEDIATE` runs. So nothing in a definition decides where it ends.

use std::io::Write;
use std::sync::LazyLock;

use anyhow::{Context, Result};
use regex::bytes::Regex;

use super::client::Session;
use super::connection::{SYSTEM_DATABASES, quoted};
use super::statements::{RUN_DEFINITION, RUN_TABLE};

/// The session of a dump, as `mariadb-dump` sets it for its rows.
pub const SESSION: &str = "SET NAMES utf8mb4, sql_mode = 'NO_AUTO_VALUE_ON_ZERO', time_zone = '+00:00', foreign_key_checks = 0";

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

struct Table {
    database: String,
    name: String,
    text: Vec<u8>,
    /// Of a sequence.
    next_value: Option<i128>,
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

pub struct Schema {
    databases: Vec<Database>,
    /// Sequences come first, since a column's default can name one.
    tables: Vec<Table>,
    /// In an order in which they can be made.
    definitions: Vec<Definition>,
}

/// A string on one line, for a session with backslash escapes.
fn escaped(text: &[u8]) -> Vec<u8> {
    let mut string = vec![b'\''];
    for byte in text {
        match byte {
            b'\\' | b'\'' => string.extend([b'\\', *byte]),
            b'\n' => string.extend(br"\n"),
            b'\r' => string.extend(br"\r"),
            0 => string.extend(br"\0"),
            _ => string.push(*byte),
        }
    }
    string.push(b'\'');
    string
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn names<const N: usize>(server: &mut Session, query: &str) -> Result<Vec<[String; N]>> {
    let rows = server.columns(query)?;
    Ok(rows
        .iter()
        .map(|row| row.each_ref().map(|it| text(it)))
        .collect())
}

fn show_create<const N: usize>(server: &mut Session, object: &str) -> Result<[Vec<u8>; N]> {
    let row = server.columns(&format!("SHOW CREATE {object}"));
    row.and_then(|mut it| it.pop().context("MariaDB has answered with no row"))
        .with_context(|| format!("the definition of {object} cannot be read"))
}

impl Schema {
    /// Leaves out the tables `without`, each given with its database, and their triggers.
    pub fn read(server: &mut Session, without: &[(String, String)]) -> Result<Self> {
        // A table's own folder would be the same for the scratch server as for the real one.
        server.run("SET sql_mode = 'NO_DIR_IN_CREATE', sql_quote_show_create = 1, character_set_results = binary, max_statement_time = 0")?;
        let is_left_out = |database: &str, table: &str| {
            without.iter().any(|it| it.0 == database && it.1 == table)
        };
        let mut schema = Self {
            databases: Vec::new(),
            tables: Vec::new(),
            definitions: Vec::new(),
        };
        for [name, collation] in names(
            server,
            &format!(
                "SELECT schema_name, default_collation_name FROM information_schema.schemata WHERE BINARY schema_name NOT IN ({SYSTEM_DATABASES}) ORDER BY BINARY schema_name"
            ),
        )? {
            let [_, text] =
                show_create(server, &format!("DATABASE IF NOT EXISTS {}", quoted(&name)))?;
            schema.databases.push(Database {
                name,
                collation,
                text,
            });
        }
        let mut objects = names(
            server,
            "SELECT db, name, type, '' FROM mysql.proc ORDER BY db, type, name",
        )?;
        for [database, name, kind] in names(
            server,
            &format!("SELECT table_schema, table_name, table_type FROM information_schema.tables WHERE BINARY table_schema NOT IN ({SYSTEM_DATABASES})
                ORDER BY table_type <> 'SEQUENCE', BINARY table_schema, BINARY table_name"),
        )? {
            if kind == "VIEW" {
                objects.push([database, name, kind, String::new()]);
            } else if !is_left_out(&database, &name) {
                schema.tables.push(Table::read(server, database, name, &kind)?);
            }
        }
        for query in [
            "SELECT trigger_schema, trigger_name, 'TRIGGER', event_object_table FROM information_schema.triggers ORDER BY BINARY trigger_schema, action_order, BINARY trigger_name",
            "SELECT db, name, 'EVENT', '' FROM mysql.event ORDER BY db, name",
        ] {
            objects.extend(names(server, query)?);
        }
        for [database, name, kind, table] in objects {
            let database = schema.databases.iter().find(|it| it.name == database);
            if let Some(database) = database.filter(|it| !is_left_out(&it.name, &table)) {
                let definition = Definition::read(server, database, kind, name)?;
                schema.definitions.push(definition);
            }
        }
        schema.definitions = with_views_in_order(schema.definitions);
        Ok(schema)
    }

    /// Whether rows that fit the one fit the other.
    pub fn has_same_tables(&self, other: &Self) -> bool {
        let key = |it: &Table| {
            let text = COUNTER.replace_all(&it.text, b"").into_owned();
            (it.database.clone(), text)
        };
        self.databases == other.databases
            && self.tables.iter().map(key).eq(other.tables.iter().map(key))
    }

    pub fn has_same_definitions(&self, other: &Self) -> bool {
        self.definitions == other.definitions
    }

    /// What comes before the rows.
    pub fn write_tables(&self, out: &mut impl Write, drops_databases: bool) -> Result<()> {
        writeln!(out, "{SESSION};")?;
        for Database { name, text, .. } in &self.databases {
            if drops_databases {
                writeln!(out, "DROP DATABASE IF EXISTS {};", quoted(name))?;
            }
            // Its only free text is the comment, which MariaDB escapes.
            out.write_all(&[text, &b";\n"[..]].concat())?;
        }
        for tables in self.tables.chunk_by(|a, b| a.database == b.database) {
            writeln!(out, "USE {};", quoted(&tables[0].database))?;
            for Table { name, text, .. } in tables {
                writeln!(out, "DROP TABLE IF EXISTS {};", quoted(name))?;
                if !drops_databases {
                    writeln!(out, "DROP VIEW IF EXISTS {};", quoted(name))?;
                }
                write_assignment(out, "@table", text)?;
                writeln!(out, "{RUN_TABLE};")?;
            }
        }
        Ok(())
    }

    /// What comes after the rows, so that no trigger fires for them.
    pub fn write_rest(&self, out: &mut impl Write) -> Result<()> {
        writeln!(out, "{SESSION};")?;
        for table in &self.tables {
            if let Some(value) = table.next_value {
                let (database, name) = (quoted(&table.database), quoted(&table.name));
                writeln!(out, "USE {database};\nDO SETVAL({name}, {value}, 0);")?;
            }
        }
        self.definitions.iter().try_for_each(|it| it.write(out))
    }
}

fn write_assignment(out: &mut impl Write, variable: &str, text: &[u8]) -> Result<()> {
    write!(out, "SET {variable} = _binary")?;
    out.write_all(&escaped(text))?;
    Ok(writeln!(out, ";")?)
}

impl Table {
    fn read(server: &mut Session, database: String, name: String, kind: &str) -> Result<Self> {
        let table = format!("{}.{}", quoted(&database), quoted(&name));
        let (kind, next_value) = if kind == "SEQUENCE" {
            let query = format!("SELECT next_not_cached_value FROM {table}");
            (kind, Some(server.value(&query)?))
        } else {
            ("TABLE", None)
        };
        let [_, text] = show_create(server, &format!("{kind} {table}"))?;
        Ok(Self {
            database,
            name,
            text,
            next_value,
        })
    }
}

impl Definition {
    fn read(server: &mut Session, database: &Database, kind: String, name: String) -> Result<Self> {
        let object = format!("{kind} {}.{}", quoted(&database.name), quoted(&name));
        let utc = b"+00:00".to_vec();
        let [mode, zone, create, character_set, collation, of_database] = match &*kind {
            "VIEW" => {
                let [_, create, character_set, collation] = show_create(server, &object)?;
                let of_database = database.collation.clone().into_bytes();
                [vec![], utc, create, character_set, collation, of_database]
            }
            "EVENT" => {
                let [_, columns @ ..]: [_; 7] = show_create(server, &object)?;
                columns
            }
            _ => {
                let [_, mode, create, character_set, collation, of_database] =
                    show_create(server, &object)?;
                [mode, utc, create, character_set, collation, of_database]
            }
        };
        Ok(Self {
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
            kind,
            name,
        })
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
