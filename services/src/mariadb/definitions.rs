//! Makes the views, routines, triggers and events of a dump.
//!
//! Only a session with `SET USER` can name their definers. It gets each as a single statement that begins with that definer, so MariaDB's parser
//! keeps the author's text inside. That text is only parsed, except in a view: MariaDB calls a view's deterministic functions when it makes the view.

use std::fmt;

use anyhow::Result;

use super::accounts::DEFINITIONS_ACCOUNT;
use super::connection::{Connection, ServerError, quoted};
use super::import::{Purpose, at_line};
use super::login::{self, Login, Rights, on_database};
use super::schema::{Origin, SESSION, set_collation};
use super::statements::{Definer, Head};
use crate::system::warn;

/// With `EXECUTE` and `ALTER ROUTINE`, MariaDB grants nothing to the maker of a routine.
const PROGRAM_PRIVILEGES: &str = "CREATE ROUTINE, ALTER ROUTINE, EXECUTE, TRIGGER, EVENT, ALTER";
/// The view names what is missing or what it may not use: a database, column, table, function, view or definer, or a constant after `ESCAPE`.
/// Or its collations or a function's arguments no longer fit.
const BROKEN_VIEW: [u16; 16] = [
    1045, 1049, 1054, 1142, 1143, 1146, 1210, 1267, 1270, 1271, 1305, 1318, 1356, 1370, 1449, 1630,
];
/// Those of them that a view can have which works for other accounts.
const DENIED: [u16; 4] = [1045, 1142, 1143, 1370];
const SYNTAX_ERROR: u16 = 1064;
const SHOWN_BYTES: usize = 60;

#[derive(Clone)]
pub struct Definition {
    pub line: u64,
    pub database: String,
    pub head: Head,
    pub origin: Origin,
    pub text: Vec<u8>,
}

impl fmt::Display for Definition {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Definer { user, host } = &self.head.definer;
        let rest = &self.text[self.head.length..];
        let begin = String::from_utf8_lossy(&rest[..rest.len().min(SHOWN_BYTES)]);
        let (begin, database, line) = (begin.trim(), &self.database, self.line);
        write!(
            out,
            "the definition \"{begin}\" of {user}@{host} in {database}, at line {line} of the dump,"
        )
    }
}

/// `real` is root's connection to the server that has the definers' accounts.
pub fn make(purpose: Purpose, definitions: Vec<Definition>, real: &mut Connection) -> Result<()> {
    let mut maker = Maker {
        purpose,
        login: None,
    };
    let (views, programs): (Vec<_>, Vec<_>) =
        definitions.into_iter().partition(|it| it.head.is_view);
    if purpose.is_trial() && !programs.is_empty() {
        add_roles(purpose, &programs)?;
    }
    programs.iter().try_for_each(|it| maker.make_program(it))?;
    if purpose.is_trial() && !views.is_empty() {
        let functions = programs.iter().filter(|it| it.head.function.is_some());
        let used: Vec<_> = functions.chain(&views).collect();
        add_definers(purpose, &used, real)?;
    }
    let replaced = if purpose == Purpose::Restore && !views.is_empty() {
        maker.replace_invokers_functions(&programs, real)?
    } else {
        Vec::new()
    };
    let made = maker.make_views(views.iter().collect(), real);
    let restored = replaced.iter().try_for_each(|it| maker.make_program(it));
    made.and(restored)
}

/// What a view's functions may do while it is made.
fn rights_of_view(view: &Definition, real: &mut Connection) -> Result<Rights> {
    let mut rights = login::reading_rights(real, &view.head.definer)?;
    rights.insert(on_database("SELECT, EXECUTE", &view.database));
    Ok(rights)
}

/// MariaDB takes a definer without a host for a user at `%`, unless there is such a role.
fn add_roles(purpose: Purpose, programs: &[Definition]) -> Result<()> {
    let mut scratch = Connection::at(purpose.socket(), None)?;
    let definers = programs.iter().map(|it| &it.head.definer);
    for role in definers.filter(|it| it.host.is_empty()) {
        add_account(&mut scratch, role)?;
    }
    Ok(())
}

/// Returns the account's name in SQL.
fn add_account(scratch: &mut Connection, Definer { user, host }: &Definer) -> Result<String> {
    let (account, kind) = if host.is_empty() {
        (quoted(user), "ROLE")
    } else {
        (format!("{}@{}", quoted(user), quoted(host)), "USER")
    };
    scratch.run(&format!("CREATE {kind} IF NOT EXISTS {account}"))?;
    Ok(account)
}

/// MariaDB makes a view of another view, or of a function, only if that one's definer exists.
fn add_definers(purpose: Purpose, used: &[&Definition], real: &mut Connection) -> Result<()> {
    let mut scratch = Connection::at(purpose.socket(), None)?;
    for alike in used.chunk_by(|a, b| a.head.definer == b.head.definer && a.database == b.database)
    {
        let account = add_account(&mut scratch, &alike[0].head.definer)?;
        login::grant(&mut scratch, &account, &rights_of_view(alike[0], real)?)?;
    }
    Ok(())
}

fn has_code(error: &anyhow::Error, codes: &[u16]) -> bool {
    let error = error.downcast_ref::<ServerError>();
    error.is_some_and(|it| codes.contains(&it.code))
}

struct Maker {
    purpose: Purpose,
    /// The last one, with its rights.
    login: Option<(Rights, Login)>,
}

impl Maker {
    fn make_program(&mut self, program: &Definition) -> Result<()> {
        let rights = [on_database(PROGRAM_PRIVILEGES, &program.database)];
        match self.make(program, rights.into()) {
            // MariaDB can store a text that it cannot parse again.
            Err(error) if has_code(&error, &[SYNTAX_ERROR]) => self.leave_out(program, &error),
            made => made.map_err(|error| at_line(program.line, error))?,
        }
        Ok(())
    }

    fn leave_out(&self, definition: &Definition, error: &anyhow::Error) {
        // The copy that follows says it.
        if self.purpose == Purpose::TryCopy {
            return;
        }
        let advice = if has_code(error, &DENIED) {
            "cannot be made with its definer's rights. It may well work: make it again on the active, with a definer that exists and has SELECT and EXECUTE on the databases that it uses"
        } else {
            "does not work. Drop it on the active, or make it anew"
        };
        warn(&format!(
            "{definition} is left out, since it {advice} ({error})"
        ));
    }

    /// A standby makes each view again, with all rights. So the functions that would run with those get an empty body, and are returned.
    fn replace_invokers_functions<'a>(
        &mut self,
        programs: &'a [Definition],
        real: &mut Connection,
    ) -> Result<Vec<&'a Definition>> {
        let functions: Vec<(String, String, Vec<u8>)> = real.rows(
            "SELECT db, name, returns FROM mysql.proc WHERE type = 'FUNCTION' AND is_deterministic = 'YES' AND security_type = 'INVOKER'",
        )?;
        let mut replaced = Vec::new();
        for (database, name, result_type) in functions {
            let is_it = |it: &&Definition| {
                it.database == database && it.head.function.as_ref() == Some(&name)
            };
            if let Some(function) = programs.iter().find(is_it) {
                let begin = format!("CREATE OR REPLACE FUNCTION {}() RETURNS ", quoted(&name));
                let end = b" SQL SECURITY INVOKER RETURN NULL";
                let mut empty = function.clone();
                empty.text = [begin.as_bytes(), &result_type, end].concat();
                (empty.origin.sql_mode, empty.origin.character_set) =
                    (String::new(), "utf8mb4".into());
                self.make_program(&empty)?;
                replaced.push(function);
            }
        }
        Ok(replaced)
    }

    /// A view may select from a later one, so those that fail are tried again for as long as another succeeds.
    fn make_views(&mut self, mut views: Vec<&Definition>, real: &mut Connection) -> Result<()> {
        loop {
            let mut failed = Vec::new();
            for view in &views {
                match self.make_view(view, real) {
                    Err(error) if has_code(&error, &BROKEN_VIEW) => failed.push((*view, error)),
                    made => made.map_err(|error| at_line(view.line, error))?,
                }
            }
            if failed.len() == views.len() {
                for (view, error) in &failed {
                    self.leave_out(view, error);
                }
                return Ok(());
            }
            views = failed.into_iter().map(|(view, _)| view).collect();
        }
    }

    /// A session either reads everywhere and calls nothing, or reads and calls what the definer may.
    fn make_view(&mut self, view: &Definition, real: &mut Connection) -> Result<()> {
        let to_make = on_database("CREATE VIEW, DROP", &view.database);
        // `NEXTVAL` needs it.
        let for_sequences = on_database("INSERT", &view.database);
        match self.make(
            view,
            [to_make.clone(), for_sequences, "SELECT ON *.*".into()].into(),
        ) {
            Err(error) if has_code(&error, &BROKEN_VIEW) => {
                let mut rights = rights_of_view(view, real)?;
                rights.insert(to_make);
                self.make(view, rights)
            }
            made => made,
        }
    }

    fn make(&mut self, definition: &Definition, mut rights: Rights) -> Result<()> {
        rights.insert("SET USER ON *.*".into());
        let login = match self.login.take().filter(|(former, _)| *former == rights) {
            Some((_, login)) => login,
            None => self.purpose.login(DEFINITIONS_ACCOUNT, &rights)?,
        };
        let session = &mut self.login.insert((rights, login)).1.session;
        session.run(SESSION)?;
        session.use_database(&definition.database)?;
        let present: String = session.row("SELECT @@collation_database")?;
        let wanted = &definition.origin.database_collation;
        let is_altered = !definition.head.is_view && *wanted != present;
        if is_altered {
            session.run(&set_collation(wanted))?;
        }
        session.run(&definition.origin.assignments())?;
        let made = session.run_single(&definition.text);
        if is_altered {
            session.run_all(&[SESSION, &set_collation(&present)])?;
        }
        made
    }
}
