//! The reason of a problem or a condition. `table.rs` has all that is known of each, and the reference is generated from it.

use std::borrow::Cow;
use std::fmt;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Makes the enum and its rows from the table. A row without all of its columns does not compile.
macro_rules! reasons {
    ($($name:ident: $subject:ident, $severity:ident, $text:ident, $acknowledgement:ident, [$($mark:ident),*], $meaning:literal, $remedy:literal;)*) => {
        /// A stable name for what is wrong or awaited. The one with the higher priority is the lesser.
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[allow(missing_docs, reason = "each has its meaning in its row")]
        pub enum Reason {
            $($name,)*
            /// A name from a newer release.
            Unknown(Box<str>),
        }

        impl Reason {
            /// All that this release knows, by priority.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// What is known of it.
            pub fn row(&self) -> &'static super::Row {
                match self {
                    $(Self::$name => &super::Row {
                        name: stringify!($name),
                        subject: super::Subject::$subject,
                        severity: super::Severity::$severity,
                        text: super::Text::$text,
                        acknowledgement: super::Acknowledgement::$acknowledgement,
                        marks: &[$(super::Mark::$mark),*],
                        meaning: $meaning,
                        remedy: $remedy,
                    },)*
                    Self::Unknown(_) => &super::UNKNOWN,
                }
            }
        }
    };
}

mod table;

pub use self::table::Reason;

/// What is known of a reason.
#[derive(Debug)]
pub struct Row {
    /// As it is written in reports and conditions.
    pub name: &'static str,
    /// What it is about.
    pub subject: Subject,
    /// What it means for the phones.
    pub severity: Severity,
    /// Who may read its messages.
    pub text: Text,
    /// How the owner accepts it.
    pub acknowledgement: Acknowledgement,
    /// What else follows from it.
    pub marks: &'static [Mark],
    /// For the manual.
    pub meaning: &'static str,
    /// For the manual: what to do.
    pub remedy: &'static str,
}

const UNKNOWN: Row = Row {
    name: "Unknown",
    subject: Subject::Node,
    severity: Severity::Fault,
    text: Text::Private,
    acknowledgement: Acknowledgement::Never,
    marks: &[],
    meaning: "a newer release reports it",
    remedy: "read its message",
};

/// What a reason is about. Each is a section of the reference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// Asterisk, and what it needs.
    Asterisk,
    /// Asterisk's files. The condition Progressing shows these.
    Files,
    /// One kind of a node's data. These are in `dataProblems`, and explain no unready node.
    Data,
    /// Backups by schedule, and the start from one.
    Backups,
    /// A node among the others.
    Node,
    /// What only the operator sees.
    Kubernetes,
    /// Floating addresses, routes and the fence.
    Network,
    /// What only `pbxctl` and the plugin see.
    Command,
}

/// What a reason means for the phones. The worse one is the greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Nothing needs attention.
    Good,
    /// Work is under way, and ends by itself.
    Pending,
    /// The node serves or stands by as ever.
    Warning,
    /// It may be why a node is not ready, or why none serves.
    Fault,
    /// A fault with which an active serves in part. The condition Available names it.
    Degraded,
    /// A fault with which an active gets or sets up no call. The condition Available is False.
    Outage,
}

/// Who may read a reason's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Text {
    /// Whoever may read the status.
    Public,
    /// Only a reader with a token: they may name recordings, mailboxes or AstDB keys, or quote Asterisk's files and log.
    Private,
}

/// How the owner accepts a warning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acknowledgement {
    /// It ends only with its cause.
    Never,
    /// By a line among Asterisk's files: see [`crate::acknowledged`].
    InFile,
    /// By `POST /v1/backups/acknowledge/REASON`, which is noted beside the archives.
    InStore,
}

/// A property that several reasons share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    /// An office is likely to meet it, so the reference lists it first.
    Common,
    /// It is a condition of its own while it holds, and leaves Ready as it is.
    OwnCondition,
    /// It lasts until a person changes the spec, so Helm and Flux may give up at once. Faults in Asterisk's files do not: their repair changes
    /// no generation, so a tool would read the old Stalled and give up on the repair.
    Stalls,
    /// A rollout waits for a person.
    HoldsRollout,
    /// Asterisk's files are refused.
    FilesRefused,
    /// Asterisk runs with other files than the user's present ones.
    FilesNotInUse,
    /// A path between nodes, or from the operator, is blocked. That comes before any other problem of a standby.
    BlockedPath,
    /// Asterisk does not start, or not for long, so its node is no standby.
    AsteriskCannotRun,
    /// The active is known to get no traffic.
    NoTraffic,
    /// The timings may not hold, which the condition Redundant remarks on.
    Timings,
    /// No further server ends it, so `init` and `join` do not wait.
    EndsSetup,
    /// A new node does not serve before it has restored the archive of `startFrom`.
    AwaitsArchive,
    /// A restore might not bring what the owner expects.
    UnsureRestore,
    /// The loss of one pod or claim would lose data.
    DataAtRisk,
    /// Its message repeats the problems of nodes, if they report any.
    SumsUpNodes,
}

impl Reason {
    /// The reason of a name that was read.
    pub fn named(name: &str) -> Self {
        let known = Self::ALL.iter().find(|it| it.row().name == name);
        known.map_or_else(|| Self::Unknown(name.into()), Clone::clone)
    }

    /// Those whose row passes the test, by priority.
    pub fn all_with(test: impl Fn(&Row) -> bool) -> impl Iterator<Item = &'static Self> {
        Self::ALL.iter().filter(move |it| test(it.row()))
    }

    /// Its name.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Unknown(name) => name,
            known => known.row().name,
        }
    }

    /// Whether its row has the mark.
    pub fn has(&self, mark: Mark) -> bool {
        self.row().marks.contains(&mark)
    }

    /// Whether it is about that.
    pub fn is_about(&self, subject: Subject) -> bool {
        self.row().subject == subject
    }

    /// Whether it is a warning or worse, and so no work that ends by itself.
    pub fn needs_attention(&self) -> bool {
        self.row().severity >= Severity::Warning
    }

    /// Whether it is worse than a warning.
    pub fn is_fault(&self) -> bool {
        self.row().severity >= Severity::Fault
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(self.as_str())
    }
}

impl From<Reason> for String {
    fn from(reason: Reason) -> Self {
        reason.as_str().into()
    }
}

impl PartialEq<&str> for Reason {
    fn eq(&self, name: &&str) -> bool {
        self.as_str() == *name
    }
}

/// For the fields of Kubernetes' own types.
impl PartialEq<Reason> for String {
    fn eq(&self, reason: &Reason) -> bool {
        self == reason.as_str()
    }
}

impl Serialize for Reason {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for Reason {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(|name| Self::named(&name))
    }
}

/// Any text, so that the API server takes the names of a newer release.
impl JsonSchema for Reason {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        String::schema_name()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        String::json_schema(generator)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Report;

    fn report() -> Report {
        serde_json::from_str(include_str!("../samples/0.4.0/report.json")).unwrap()
    }

    #[test]
    fn name_of_a_newer_release_stays_readable_and_its_text_is_private() {
        let json = r#"[{"reason":"LinkDown","message":"eth0"},{"reason":"MailboxFull","message":"of 100"}]"#;
        let mut report = report();
        report.problems = serde_json::from_str(json).unwrap();
        assert_eq!(serde_json::to_string(&report.problems).unwrap(), json);
        let shown = report.without_names().problems;
        assert_eq!(shown[0], report.problems[0]);
        assert_eq!(shown[1].reason, "MailboxFull");
        assert!(!shown[1].message.contains("100"), "{shown:?}");
    }

    #[test]
    fn only_warnings_can_be_acknowledged() {
        let mut accepted = Reason::all_with(|row| row.acknowledgement != Acknowledgement::Never);
        assert!(accepted.all(|it| it.row().severity == Severity::Warning));
    }
}
