//! The local accounts of an import. Each has only the rights that it is given here, and exists only while it is used.

use std::collections::BTreeSet;

use anyhow::Result;

use super::accounts;
use super::connection::{Connection, literal, quoted};
use super::statements::Definer;

/// Bits of `access` in `mysql.global_priv` (`sql/privilege.h`).
const SELECT: u64 = 1;
const SUPER: u64 = 1 << 15;
const EXECUTE: u64 = 1 << 18;
const SET_USER: u64 = 1 << 30;

/// What follows `GRANT`, up to `TO`.
pub type Rights = BTreeSet<String>;

/// In `GRANT`, a database's name is a pattern.
pub fn on_database(privileges: &str, database: &str) -> String {
    let pattern = database
        .replace('\\', r"\\")
        .replace('_', r"\_")
        .replace('%', r"\%");
    format!("{privileges} ON {}.*", quoted(&pattern))
}

pub fn grant(root: &mut Connection, account: &str, rights: &Rights) -> Result<()> {
    let mut grants = rights.iter().map(|it| format!("GRANT {it} TO {account}"));
    grants.try_for_each(|it| root.run(&it))
}

pub struct Login {
    pub session: Connection,
    root: Connection,
    account: String,
}

impl Login {
    /// Unless `is_logged`, the session also writes to a read-only server, and nothing of it is replicated.
    pub fn open(socket: &str, user: &str, rights: &Rights, is_logged: bool) -> Result<Self> {
        let (mut root, password) = (Connection::at(socket, None)?, accounts::random()?);
        let account = format!("{user}@localhost");
        root.run_all(&[
            "SET wait_timeout = 2147483",
            &format!("CREATE OR REPLACE USER {account} IDENTIFIED BY '{password}'"),
        ])?;
        grant(&mut root, &account, rights)?;
        // For the login only. `CONNECTION ADMIN` exempts it from `init_connect`, like root.
        let at_first = "CONNECTION ADMIN, BINLOG ADMIN ON *.*";
        root.run(&format!("GRANT {at_first} TO {account}"))?;
        if !is_logged {
            root.run(&format!("GRANT READ_ONLY ADMIN ON *.* TO {account}"))?;
        }
        let mut login = Self {
            session: Connection::of_account(socket, user, &password)?,
            root,
            account,
        };
        if !is_logged {
            login.session.run("SET sql_log_bin = 0")?;
        }
        let revoke = format!("REVOKE {at_first} FROM {}", login.account);
        login.root.run(&revoke)?;
        // A session keeps its global rights until its role changes.
        login.session.run("SET ROLE NONE")?;
        Ok(login)
    }

    /// For rights on databases. The session is in no database afterwards, since it would keep the rights on that one.
    pub fn exchange(&mut self, former: &Rights, new: &Rights) -> Result<()> {
        for right in former {
            self.root
                .run(&format!("REVOKE {right} FROM {}", self.account))?;
        }
        grant(&mut self.root, &self.account, new)?;
        self.session.use_database("information_schema")
    }
}

impl Drop for Login {
    /// One that stays has a password that nobody knows, and goes at the next import or at `leave`.
    fn drop(&mut self) {
        let _ = self.root.run(&format!("DROP USER {}", self.account));
    }
}

fn rows_of(Definer { user, host }: &Definer) -> String {
    format!("User = {} AND Host = {}", literal(user), literal(host))
}

fn global_access(root: &mut Connection, definer: &Definer) -> Result<u64> {
    let access = root.rows(&format!(
        "SELECT CAST(IFNULL(JSON_VALUE(Priv, '$.access'), 0) AS UNSIGNED) FROM mysql.global_priv WHERE {}",
        rows_of(definer)
    ));
    Ok(access?.pop().unwrap_or(0))
}

/// Such an account gains nothing by a false name.
pub fn can_name_any_definer(root: &mut Connection, definer: &Definer) -> Result<bool> {
    Ok(global_access(root, definer)? & (SUPER | SET_USER) != 0)
}

pub fn can_replace_tables(
    root: &mut Connection,
    definer: &Definer,
    database: &str,
) -> Result<bool> {
    root.row(&format!(
        "SELECT EXISTS (SELECT 1 FROM mysql.db WHERE {} AND {} LIKE Db AND Create_priv = 'Y' AND Drop_priv = 'Y' AND Insert_priv = 'Y')",
        rows_of(definer),
        literal(database)
    ))
}

/// Where the definer may select and execute, by its rights on the server and on whole databases.
pub fn reading_rights(root: &mut Connection, definer: &Definer) -> Result<Rights> {
    let (access, mut rights) = (global_access(root, definer)?, Rights::new());
    for (privilege, bit) in [("SELECT", SELECT), ("EXECUTE", EXECUTE)] {
        if access & bit != 0 {
            rights.insert(format!("{privilege} ON *.*"));
        }
        let patterns: Vec<String> = root.rows(&format!(
            "SELECT Db FROM mysql.db WHERE {} AND {privilege}_priv = 'Y'",
            rows_of(definer)
        ))?;
        rights.extend(
            patterns
                .iter()
                .map(|it| format!("{privilege} ON {}.*", quoted(it))),
        );
    }
    Ok(rights)
}
