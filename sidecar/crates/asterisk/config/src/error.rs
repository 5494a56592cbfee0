//! Errors of building the configuration; every message says what to change.

use std::path::PathBuf;

use pbx_crds::files::how_to_place;
use pbx_crds::node_values::PlaceholderError;

/// Why no snapshot was built.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// A file or directory of the inputs could not be read.
    #[error("failed to read {path}")]
    Read {
        /// The path that was being read.
        path: PathBuf,
        /// The error of the file system.
        source: std::io::Error,
    },
    /// The snapshot could not be written.
    #[error("failed to write {path}")]
    Write {
        /// The path that was being written.
        path: PathBuf,
        /// The error of the file system.
        source: std::io::Error,
    },
    /// The secret of our AMI user could not be made.
    #[error("failed to draw a random secret: the system has no random source")]
    GenerateSecret,
    /// The mounted directory was replaced again and again while it was read.
    #[error(
        "{path} changed during each of {attempts} readings: it is read again at its next change"
    )]
    KeepsChanging {
        /// The mounted directory.
        path: PathBuf,
        /// How often it was read.
        attempts: usize,
    },
    /// A packed configuration is damaged, or in another release's format.
    #[error("a packed configuration is not understood: run the same release on all nodes")]
    InvalidBundle,
    /// A snapshot differs from what was built.
    #[error("files in {} were changed after they were built", path.display())]
    Overwritten {
        /// The snapshot.
        path: PathBuf,
    },
    /// `asterisk.managedDir` is empty, as on a server that has just joined.
    #[error("{} has no files: a server that joins gets them from the active; on the active, put them back or see pbxctl versions", path.display())]
    NoFiles {
        /// The folder, or its newest version.
        path: PathBuf,
    },
    /// More files than allowed.
    #[error("more than {limit} configuration files: remove those that Asterisk does not read")]
    TooManyFiles {
        /// The most files allowed.
        limit: usize,
    },
    /// A file is larger than allowed.
    #[error(
        "{name} is larger than {limit_bytes} bytes: split it by #include, or keep it elsewhere if Asterisk does not read it as configuration"
    )]
    FileTooLarge {
        /// The file's name.
        name: String,
        /// The limit.
        limit_bytes: usize,
    },
    /// All files together are larger than allowed.
    #[error(
        "{name} makes the configuration larger than {limit_bytes} bytes: keep sounds and other data outside of it"
    )]
    TooLarge {
        /// The file that crossed the limit.
        name: String,
        /// The limit that it crossed.
        limit_bytes: usize,
    },
    /// A file that must be understood has a NUL byte in it.
    #[error("{file} has a NUL byte: configuration files are text")]
    NotText {
        /// The file's name.
        file: String,
    },
    /// A file in UTF-16, which Asterisk cannot read.
    #[error("{file} is in UTF-16: save it as UTF-8 (editors call UTF-16 \"Unicode\")")]
    NotUtf8 {
        /// The file's name.
        file: String,
    },
    /// A file that Asterisk would take for one line.
    #[error("{file} has line ends of old Macs: save it with those of Unix or Windows")]
    LineEnds {
        /// The file's name.
        file: String,
    },
    /// An include names a path that the sidecar cannot read.
    #[error(
        "{file}:{line} includes {name}, which cannot be seen from here: put that file beside {file} and include it by its bare name{}",
        if *.trunks { ", or set asterisk.trunks to Untouched" } else { "" }
    )]
    UnresolvableInclude {
        /// The file with the include.
        file: String,
        /// Its line, from 1.
        line: usize,
        /// The included name.
        name: String,
        /// Whether `trunks: Untouched` would be a remedy too.
        trunks: bool,
    },
    /// An `#exec` in a file that the sidecar has to parse completely.
    #[error(
        "{file}:{line} takes in what {command} prints, which cannot be seen from here: write it into a file and include that{}",
        if *.trunks { ", or set asterisk.trunks to Untouched" } else { "" }
    )]
    UnresolvableExec {
        /// The file with the command.
        file: String,
        /// Its line, from 1.
        line: usize,
        /// The command.
        command: String,
        /// Whether `trunks: Untouched` would be a remedy too.
        trunks: bool,
    },
    /// An include names a file that is not there; Asterisk would refuse the whole file.
    #[error(
        "{file}:{line} includes {name}, which does not exist: add it, or use #tryinclude{}",
        folder_hint(.name)
    )]
    MissingInclude {
        /// The file with the include.
        file: String,
        /// Its line, from 1.
        line: usize,
        /// The included name.
        name: String,
    },
    /// A line for which Asterisk refuses the whole file.
    #[error("{file}:{line}: {problem}; Asterisk would not read the file to its end")]
    Syntax {
        /// The file's name.
        file: String,
        /// Its line, from 1.
        line: usize,
        /// The fault.
        problem: &'static str,
    },
    /// A `$(PBXHA_NAME)` that cannot be replaced.
    #[error("{file}:{line}: {}", in_a_file(cause))]
    Placeholder {
        /// The file's name.
        file: String,
        /// Its line, from 1.
        line: usize,
        /// The fault.
        cause: PlaceholderError,
    },
    /// An `ENV()` that Asterisk would take as text, such as for a password.
    #[error("{file}:{line}: {problem}")]
    UnexpandedEnv {
        /// The file's name.
        file: String,
        /// Its line, from 1.
        line: usize,
        /// The fault and its cure.
        problem: String,
    },
    /// Includes that are nested too deep, or repeated too often.
    #[error(
        "{file} and its includes have more than {limit} statements or are nested too deep: include each file once"
    )]
    IncludeLoop {
        /// The file from which the includes start.
        file: String,
        /// The most statements allowed.
        limit: usize,
    },
    /// A file is included both into a registration and into another kind of section.
    #[error(
        "{file}:{line} is included into a registration and into other sections: include it into sections of one type only, or set asterisk.trunks to Untouched"
    )]
    SharedInclude {
        /// The included file.
        file: String,
        /// Its line, from 1.
        line: usize,
    },
    /// A section would lose what it inherits when the registration is held back.
    #[error(
        "[{section}] of pjsip.conf inherits from a registration, which a standby does not read: put what they share into a template `[name](!)`"
    )]
    InheritsFromRegistration {
        /// The section that inherits.
        section: String,
    },
    /// Registrations are stored outside the files.
    #[error(
        "{file} takes {object} from {source_name}, so a standby would register too: keep registrations in pjsip.conf or in a realtime table, or set asterisk.trunks to Untouched"
    )]
    RegistrationsInRealtime {
        /// The file that says so.
        file: &'static str,
        /// `registration` or `outbound-publish`, or a whole file.
        object: String,
        /// Where they are.
        source_name: String,
    },
    /// A file that the sidecar adds to is mapped to a database.
    #[error(
        "extconfig.conf takes {object} from {source_name}, where the sidecar's part of {file} is missing: remove that line, and keep {file} a file"
    )]
    OverlayInRealtime {
        /// The file that the sidecar adds to.
        file: &'static str,
        /// The object that extconfig.conf names: the file, or all files.
        object: String,
        /// The database driver.
        source_name: String,
    },
    /// The user's files have a section with the name of ours.
    #[error(
        "{file} has a section [{section}], which is the sidecar's own: give yours another name"
    )]
    ReservedSection {
        /// The file with the section.
        file: &'static str,
        /// The section's name.
        section: String,
    },
}

/// A hint for an include in a folder: on Kubernetes, folders must be declared in the spec.
fn folder_hint(name: &str) -> String {
    let hint = how_to_place(name).map(|hint| format!("; on Kubernetes, {hint}"));
    hint.unwrap_or_default()
}

impl ConfigError {
    /// A stable name for metrics, Events and conditions.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Read { .. } => "ConfigUnreadable",
            Self::Write { .. } => "ConfigNotWritten",
            Self::GenerateSecret => "NoRandomSource",
            Self::InvalidBundle => "ConfigNotReceived",
            Self::Overwritten { .. } => "ConfigOverwritten",
            Self::KeepsChanging { .. } => "ConfigKeepsChanging",
            Self::NoFiles { .. } => "NoConfigFiles",
            Self::TooManyFiles { .. } => "TooManyConfigFiles",
            Self::FileTooLarge { .. } | Self::TooLarge { .. } => "ConfigTooLarge",
            Self::NotText { .. } | Self::NotUtf8 { .. } | Self::LineEnds { .. } => "ConfigNotText",
            Self::UnresolvableInclude { .. } | Self::UnresolvableExec { .. } => "UnseenInclude",
            Self::MissingInclude { .. } => "MissingInclude",
            Self::Syntax { .. } | Self::Placeholder { .. } | Self::UnexpandedEnv { .. } => {
                "ConfigRefused"
            }
            Self::IncludeLoop { .. } => "IncludeLoop",
            Self::SharedInclude { .. } => "SharedInclude",
            Self::InheritsFromRegistration { .. } => "InheritsFromRegistration",
            Self::RegistrationsInRealtime { .. } => "RegistrationsElsewhere",
            Self::OverlayInRealtime { .. } => "ConfigInDatabase",
            Self::ReservedSection { .. } => "ReservedSection",
        }
    }
}

/// Limit of names in a message, which should fit on one line.
const MAX_NAMES: usize = 5;

/// Joins the first few names, and counts the rest.
pub fn join_names(names: &[String]) -> String {
    let shown = names[..names.len().min(MAX_NAMES)].join(", ");
    match names.len().saturating_sub(MAX_NAMES) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

/// Unlike a command, a file can also take a value from another file.
fn in_a_file(cause: &PlaceholderError) -> String {
    match cause {
        PlaceholderError::Unknown { name, known } => format!(
            "$(PBXHA_{name}) has no value: for a password, add the key {name} to a Secret of asterisk.config, or on a server a file of that name; \
             for a value of this node, add it to an entry of nodeValues that matches it, or use one of {known}"
        ),
        other => other.to_string(),
    }
}
