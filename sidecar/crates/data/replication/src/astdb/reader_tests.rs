//! The reader and its queries against a real SQLite, used as Asterisk uses it.

use proptest::prelude::*;
use rusqlite::Connection;
use rusqlite::fallible_iterator::FallibleIterator as _;
use rusqlite::types::ValueRef;

use super::super::queries::{self, Expected, Write};
use super::*;

struct Database(Connection);

impl Database {
    fn new() -> Self {
        let connection = Connection::open_in_memory().unwrap();
        let schema =
            "CREATE TABLE astdb(key VARCHAR(256), value VARCHAR(256), PRIMARY KEY(key));BEGIN";
        connection.execute_batch(schema).unwrap();
        Self(connection)
    }

    /// Prints the rows as `database query` does.
    fn run(&self, command: &str) -> Vec<String> {
        let mut batch = rusqlite::Batch::new(&self.0, command.split('"').nth(1).unwrap());
        let mut lines = Vec::new();
        while let Some(mut statement) = batch.next().unwrap() {
            let name = statement.column_names().collect::<String>();
            let mut rows = statement.query([]).unwrap();
            while let Some(row) = rows.next().unwrap() {
                lines.push(match row.get_ref_unwrap(0) {
                    ValueRef::Integer(number) => format!("{name:5}: {number}"),
                    text => format!("{name:5}: {}", text.as_str().unwrap()),
                });
            }
        }
        lines
    }

    fn put(&self, key: &str, value: &str) {
        let sql = "INSERT OR REPLACE INTO astdb (key, value) VALUES (?, ?)";
        self.0.execute(sql, [key, value]).unwrap();
    }

    fn delete(&self, pattern: &str) {
        self.0
            .execute("DELETE FROM astdb WHERE key LIKE ?", [pattern])
            .unwrap();
    }

    fn replicated(&self) -> BTreeMap<Box<str>, Box<str>> {
        let mut statement = self.0.prepare("SELECT key, value FROM astdb").unwrap();
        let rows = statement.query_map([], |row| Ok((row.get(0)?, row.get(1)?)));
        let rows = rows.unwrap().map(Result::<(Box<str>, _), _>::unwrap);
        rows.filter(|(key, _)| is_replicated(key)).collect()
    }
}

/// Makes one query, and applies a complete reading to `known`.
fn read_once(
    database: &Database,
    reader: &mut Reader,
    known: &mut BTreeMap<Box<str>, Box<str>>,
) -> bool {
    let result = queries::answer(&database.run(&reader.position.command())).unwrap();
    let is_complete = reader.on_result(result);
    if is_complete {
        if std::mem::take(&mut reader.reading.is_full) {
            known.retain(|key, _| reader.has(key));
        }
        for (key, value) in std::mem::take(&mut reader.reading.values) {
            match value {
                Some(value) => known.insert(key, value),
                None => known.remove(&key),
            };
        }
    }
    is_complete
}

#[test]
fn long_value_is_named_until_it_is_short_again() {
    let (database, mut reader, mut known) = (Database::new(), Reader::default(), BTreeMap::new());
    database.put("/Queue/PersistentMembers/sales", &"x".repeat(100_000));
    database.put("/Big/one", &"x".repeat(queries::MAX_VALUE_BYTES + 1));
    while !read_once(&database, &mut reader, &mut known) {}
    assert_eq!(
        (known.len(), reader.first_too_long()),
        (1, Some("/Big/one"))
    );
    database.put("/Big/one", "short");
    while !read_once(&database, &mut reader, &mut known) {}
    assert_eq!((known.len(), reader.first_too_long()), (2, None));
}

#[test]
fn peers_value_never_replaces_one_that_asterisk_has_written_since_the_reading() {
    let key = "/CF/100";
    for length in [1, 2000] {
        let [read, own, peers] = ["r", "o", "p"].map(|letter| letter.repeat(length));
        let states = [None, Some(""), Some(&*read), Some(&*own)];
        let cases = states
            .into_iter()
            .flat_map(|read| states.map(|now| (read, now)));
        for ((read, now), value) in cases.flat_map(|it| [(it, Some(&*peers)), (it, None)]) {
            let database = Database::new();
            now.inspect(|now| database.put(key, now));
            let expected = read.map_or(Expected::Absent, Expected::Value);
            let other = Write {
                key: "/CF/101",
                value: Some("1"),
                expected: Expected::Absent,
            };
            let commands = queries::batch(
                &[
                    other,
                    Write {
                        key,
                        value,
                        expected,
                    },
                ],
                0,
            );
            let lines: Vec<_> = commands.iter().map(|it| database.run(it)).collect();
            assert!(lines.iter().all(|lines| queries::is_complete(lines)));
            let stays = if now == read { value } else { now };
            let all = database.replicated();
            assert_eq!(all.get(key).map(|it| &**it), stays, "{read:?} {now:?}");
            assert!(all.contains_key("/CF/101"));
            let is_skipped = now != read && (read, value) != (None, None);
            let skipped: Vec<_> = queries::skipped(&lines.concat()).collect();
            assert_eq!(skipped, Vec::from_iter(is_skipped.then_some(1)));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn complete_reading_equals_the_database_whatever_is_written_between_queries(
        steps in proptest::collection::vec((0..9_u8, 0..4_u8), 0..40)
    ) {
        let (database, mut reader, mut known) = (Database::new(), Reader::default(), BTreeMap::new());
        for (number, (step, name)) in steps.into_iter().enumerate() {
            let (key, value) = (format!("/CF/{name}"), number.to_string());
            match step {
                0 | 1 => database.put(&key, &value),
                2 => database.delete(&key),
                3 => database.put(&format!("/registrar/contact/{name}"), &value),
                4 if name == 0 => (0..520).for_each(|many| database.put(&format!("/N/{many}"), &value)),
                4 => database.delete(&format!("/N/{name}%")),
                // The store writes only between two readings.
                5 if read_once(&database, &mut reader, &mut known) => {
                    for command in queries::batch(&[Write { key: &key, value: Some(&value), expected: known.get(&*key).map_or(Expected::Absent, |it| Expected::Value(it)) }], 10 * number as u64) {
                        prop_assert!(queries::is_complete(&database.run(&command)));
                    }
                    reader.on_written(&key);
                    known.insert(key.into(), value.into());
                }
                _ => if read_once(&database, &mut reader, &mut known) {
                    prop_assert_eq!(&known, &database.replicated());
                },
            }
        }
        while !read_once(&database, &mut reader, &mut known) {}
        prop_assert_eq!(known, database.replicated());
    }
}

#[test]
fn registrations_are_not_read_and_one_in_a_deleted_row_does_not_hide_the_deletion() {
    let (database, mut reader, mut known) = (Database::new(), Reader::default(), BTreeMap::new());
    database.put("/CF/100", "101");
    while !read_once(&database, &mut reader, &mut known) {}
    database.delete("/CF/100");
    database.put("/registrar/contact/100", "{}");
    let command = reader.position.command();
    assert!(command.len() < 980, "{command}");
    assert_eq!(queries::answer(&database.run(&command)).unwrap().rows, []);
    assert!(read_once(&database, &mut reader, &mut known));
    assert_eq!(known, BTreeMap::new());
}
