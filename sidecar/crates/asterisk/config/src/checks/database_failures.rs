//! The lines of Asterisk's log that say that it has not reached a database. Pure.

use crate::Databases;
use crate::checks::load_errors::source_and_message;

/// What `res_odbc` logs instead of trying again.
pub const CACHED_FAILURE: &str = "Negative connection cache";
/// Asterisk's source files, and a part of the message by which each says that it has not reached its database, and why.
const FAILURES: [(&str, &str); 9] = [
    ("res_odbc.c", "Error SQLConnect"),
    ("res_odbc.c", CACHED_FAILURE),
    // SQL's class of connection exceptions, and PostgreSQL's of a server that shuts down.
    ("res_odbc.c", "returned an error: 08"),
    ("res_odbc.c", "returned an error: 57P"),
    ("res_config_pgsql.c", "Failed to connect database"),
    ("res_config_mysql.c", "Failed to connect database"),
    ("res_config_ldap.c", "bind failed"),
    ("cdr_pgsql.c", "Unable to connect to database server"),
    ("cel_pgsql.c", "Unable to connect to database server"),
];

/// The lines of Asterisk's log that say that it has not reached a database. A driver that is only loaded tries the one of Asterisk's samples.
pub fn failures_in<'a>(log: &'a str, databases: &Databases) -> impl Iterator<Item = &'a str> {
    let is_in_use = |source: &str| {
        let module = source.trim_end_matches(".c");
        module == "res_odbc"
            || databases
                .drivers
                .contains(module.trim_start_matches("res_config_"))
    };
    log.lines().filter(move |line| {
        source_and_message(line)
            .is_some_and(|(source, message)| is_failure(source, message) && is_in_use(source))
    })
}

/// Whether a message of this source file is such a line.
pub fn is_failure(source: &str, message: &str) -> bool {
    FAILURES
        .iter()
        .any(|(file, part)| *file == source && message.contains(part))
}
