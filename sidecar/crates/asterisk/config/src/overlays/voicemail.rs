//! Voicemail PINs in the configuration and in a mailbox's `secret.conf`, and where messages are stored. Pure.
//!
//! By default Asterisk saves a PIN that is changed by phone into voicemail.conf, which here is a copy that only this node has. With
//! `passwordlocation = spooldir` it saves it in the mailbox's folder, which is replicated and backed up, so every configuration gets that option.
//! Asterisk prefers that file for ever; [`ConfiguredPins`] lets `voicemail_pins.rs` remove it when the user's files give the mailbox another PIN, or lose it.
//! The reference is `vm_change_password` and `actual_load_config` in `apps/app_voicemail.c`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Write as _;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use memchr::memmem;
use pbx_syntax::raw_text;
use sha2::{Digest as _, Sha256};

use crate::overlays::overrides::{append, general};
use crate::reading::extconfig::RealtimeMappings;
use crate::reading::parser::{self, Line, Statement};
use crate::reading::sources::Files;
use crate::reading::tree::{OnUnresolved, Section, Tree};

/// The file that `app_voicemail` reads its options and mailboxes from.
pub const VOICEMAIL_CONF: &str = "voicemail.conf";
/// Up to Asterisk 22, a section with `hasvoicemail` is a mailbox too.
const USERS_CONF: &str = "users.conf";
const LOCATION: &str = "passwordlocation";
const SPOOLDIR: &str = "spooldir";
/// A script that stores a changed PIN instead of Asterisk.
const EXTERNPASS: &str = "externpass";
/// A script that is called after Asterisk has stored it.
const EXTERNPASSNOTIFY: &str = "externpassnotify";
/// Begins the sidecar's comment in a `secret.conf`; 1 is the number of its format.
const REPLACES: &str = "; pbx-ha 1: replaces the PIN with the digest ";
const DIGEST_DIGITS: usize = 64;

/// Makes Asterisk save changed PINs in the mailboxes' folders. Files without a mailbox, and those that Asterisk refuses, stay as they are.
pub(crate) fn overlay(files: &mut Files) {
    let Some((voicemail, users)) = load(files) else {
        return;
    };
    let has_other_mailboxes = Tree::load(files, VOICEMAIL_CONF, OnUnresolved::Fail).is_err();
    let script = option(&voicemail, EXTERNPASS);
    let is_realtime = RealtimeMappings::read(files).is_ok_and(|mappings| {
        let mut names = ["voicemail", VOICEMAIL_CONF].into_iter();
        names.any(|name| mappings.mapping_for(name).is_some())
    });
    // Such a script writes to where those mailboxes come from, and a `secret.conf` would hide later changes there.
    let is_left_to_script = script.is_some() && (has_other_mailboxes || is_realtime);
    if is_left_to_script || (!has_other_mailboxes && pins(&voicemail, &users).is_empty()) {
        return;
    }
    for (name, lines) in voicemail.lines.iter().chain(&users.lines) {
        // A file that both include is edited once, since an edit moves its lines.
        if let Some(text) = files.get_mut(name)
            && *parser::parse(text) == **lines
        {
            let edit = |line| edited(line, text, script.is_some());
            *text = lines.iter().flat_map(edit).collect();
        }
    }
    let mut addition = String::new();
    if option(&voicemail, LOCATION) != Some(SPOOLDIR) {
        let _ = writeln!(addition, "{LOCATION} = {SPOOLDIR}");
    }
    if let Some(script) = script {
        let _ = writeln!(addition, "{EXTERNPASSNOTIFY} = {}", parser::escaped(script));
    }
    if !addition.is_empty() {
        addition.insert_str(0, general(&voicemail));
    }
    append(files, VOICEMAIL_CONF, &voicemail, &addition);
}

/// The line without what would keep a PIN out of the mailbox's folder. The first value of an option counts, so adding ours is not enough.
fn edited(line: &Line, text: &[u8], replaces_script: bool) -> Vec<u8> {
    let mut bytes = text[line.bytes.clone()].to_vec();
    let Statement::Variable { name, value, .. } = &line.statement else {
        return bytes;
    };
    let is = |option: &str| name.eq_ignore_ascii_case(option);
    if (is(LOCATION) && &**value != SPOOLDIR)
        || (replaces_script && (is(EXTERNPASS) || is(EXTERNPASSNOTIFY)))
    {
        return parser::blanked(line, text);
    }
    // Among the options of one mailbox.
    let setting = format!("{LOCATION}={VOICEMAIL_CONF}");
    if let Some(at) = memmem::find(&bytes.to_ascii_lowercase(), setting.as_bytes()) {
        bytes.splice(
            at + LOCATION.len() + 1..at + setting.len(),
            SPOOLDIR.bytes(),
        );
    }
    bytes
}

fn load(files: &Files) -> Option<(Tree, Tree)> {
    let load = |name| Tree::load(files, name, OnUnresolved::Ignore).ok();
    Some((load(VOICEMAIL_CONF)?, load(USERS_CONF).unwrap_or_default()))
}

fn option<'a>(tree: &'a Tree, name: &str) -> Option<&'a str> {
    tree.section("general")?.values(name).next()
}

/// The PIN of each mailbox, by its folder. Of two mailboxes with one name Asterisk keeps the first, and it reads users.conf first.
fn pins<'a>(voicemail: &'a Tree, users: &'a Tree) -> BTreeMap<PathBuf, &'a str> {
    let mut pins = BTreeMap::new();
    let mut add = |context: &str, mailbox: &str, pin: &'a str| {
        pins.entry(folder_of(context, mailbox)).or_insert(pin);
    };
    let context = option(voicemail, "userscontext").unwrap_or("default");
    for user in sections(users, &["general"]) {
        let has_voicemail = user.values("hasvoicemail").next();
        if has_voicemail
            .or(option(users, "hasvoicemail"))
            .is_some_and(parser::is_true)
        {
            let secret = user.values("secret").chain(user.values("password")).next();
            add(
                context,
                &user.name,
                user.values("vmsecret")
                    .last()
                    .or(secret)
                    .unwrap_or_default(),
            );
        }
    }
    let aliases = option(voicemail, "aliasescontext").unwrap_or_default();
    for context in sections(voicemail, &["general", "zonemessages", aliases]) {
        for (mailbox, fields) in &context.variables {
            add(
                &context.name,
                mailbox,
                fields.split(',').next().unwrap_or_default(),
            );
        }
    }
    pins
}

fn sections<'a>(tree: &'a Tree, except: &[&str]) -> Vec<&'a Section> {
    let is_excepted = |name: &str| except.iter().any(|other| other.eq_ignore_ascii_case(name));
    let sections = tree.sections.iter();
    sections
        .filter(|section| !section.is_template && !is_excepted(&section.name))
        .collect()
}

/// Joined as Asterisk joins them: `Path::join` would drop the context before a name that begins with a slash.
fn folder_of(context: &str, mailbox: &str) -> PathBuf {
    let folder = raw_text::encode(&format!("{context}/{mailbox}")).into_owned();
    OsString::from_vec(folder).into()
}

/// The name and new text of the file in `folder` that gives `mailbox` (`default/100`) its PIN, with `pin` in that place.
pub fn with_pin(folder: &Path, mailbox: &Path, pin: &str) -> Option<(String, Vec<u8>)> {
    let files = crate::reading::sources::read_verbatim(&[folder.to_owned()]).ok()?;
    let tree = Tree::load(&files, VOICEMAIL_CONF, OnUnresolved::Ignore).ok()?;
    // Any other text could end the field or the line.
    let is_key = |byte: u8| byte.is_ascii_digit() || b"*#".contains(&byte);
    if pin.is_empty() || !pin.bytes().all(is_key) {
        return None;
    }
    tree.locations.iter().find_map(|location| {
        let line = &tree.lines[&*location.file][location.line];
        let Statement::Variable { name, value, .. } = &line.statement else {
            return None;
        };
        if folder_of(&tree.sections[location.section?].name, name) != mailbox {
            return None;
        }
        let old = raw_text::encode(value.split(',').next()?);
        let mut text = files[&*location.file].clone();
        let sign = line.bytes.start + memchr::memchr(b'=', &text[line.bytes.clone()])?;
        let gap = text[sign..line.bytes.end].iter();
        let start = sign + gap.take_while(|byte| b"=> \t".contains(byte)).count();
        // A placeholder says that the PIN is not to stand in this file.
        if !text[start..].starts_with(&old)
            || crate::overlays::placeholders::is_assumed(value.split(',').next()?)
        {
            return None;
        }
        text.splice(start..start + old.len(), pin.bytes());
        Some((location.file.to_string(), text))
    })
}

/// Where the files tell `app_voicemail` to keep messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageStorage {
    /// A text and its audio in the spool.
    Files,
    /// A row with its audio.
    Database,
    /// A row, with the audio in the spool (`odbc_audio_on_disk`).
    AudioOnDisk,
}

impl MessageStorage {
    pub(crate) fn read(files: &Files) -> Self {
        let tree = Tree::load(files, VOICEMAIL_CONF, OnUnresolved::Ignore).unwrap_or_default();
        if option(&tree, "odbc_audio_on_disk").is_some_and(parser::is_true) {
            Self::AudioOnDisk
        } else if option(&tree, "odbcstorage").is_some() {
            Self::Database
        } else {
            Self::Files
        }
    }
}

/// A digest of the PIN that the files give each mailbox.
#[derive(Debug, PartialEq, Eq)]
pub struct ConfiguredPins {
    digests: BTreeMap<PathBuf, String>,
    /// Asterisk reads PINs from the mailboxes' folders. If not, the files have no mailbox.
    pub is_spool_read: bool,
    /// Asterisk takes the files, so a mailbox that they lack is gone.
    is_complete: bool,
}

impl ConfiguredPins {
    /// `None` if these built files lack voicemail.conf, or keep the PINs of their mailboxes out of the spool.
    pub fn read(files: &Files) -> Option<Self> {
        let (voicemail, users) = load(files)?;
        let (pins, is_spool_read) = (
            pins(&voicemail, &users),
            option(&voicemail, LOCATION) == Some(SPOOLDIR),
        );
        if !(is_spool_read || pins.is_empty() && files.contains_key(VOICEMAIL_CONF)) {
            return None;
        }
        let digest = |pin: &str| HEXLOWER.encode(&Sha256::digest(raw_text::encode(pin)));
        Some(Self {
            digests: (pins.into_iter().map(|(folder, pin)| (folder, digest(pin)))).collect(),
            is_spool_read,
            is_complete: Tree::load(files, USERS_CONF, OnUnresolved::Ignore).is_ok(),
        })
    }

    /// The PIN in `text`, the `secret.conf` of `mailbox` (`default/100`), and what becomes of that file; `None` if it has no PIN, or not yet.
    pub fn evaluate(&self, mailbox: &Path, text: &[u8]) -> Option<(String, PinVerdict)> {
        let files = Files::from([(String::new(), text.to_vec())]);
        let tree = Tree::load(&files, "", OnUnresolved::Ignore).ok()?;
        let pin = option(&tree, "password")?.to_owned();
        let text = raw_text::decode(text);
        // A comment that a full disk cut short counts as none.
        let mut digests = text.lines().filter_map(|line| line.strip_prefix(REPLACES));
        let replaced = digests.find(|digest| digest.len() == DIGEST_DIGITS);
        let verdict = match (self.digests.get(mailbox), replaced) {
            (Some(configured), None) => {
                let line_end = if text.ends_with('\n') { "" } else { "\n" };
                PinVerdict::Append(format!("{line_end}{REPLACES}{configured}\n"))
            }
            (Some(configured), Some(replaced)) if configured != replaced => PinVerdict::Remove,
            (None, Some(_)) if self.is_complete => PinVerdict::Orphaned,
            _ => PinVerdict::Keep,
        };
        Some((pin, verdict))
    }
}

/// What the active does with a `secret.conf`.
#[derive(Debug, PartialEq, Eq)]
pub enum PinVerdict {
    /// The files have the PIN that it replaced, or never had the mailbox, as one from a database.
    Keep,
    /// Asterisk has just written it. This comment records which PIN it replaces, and so travels with it.
    Append(String),
    /// The files have given the mailbox another PIN since.
    Remove,
    /// The files had the mailbox, and have it no longer.
    Orphaned,
}

#[cfg(test)]
#[path = "voicemail_tests.rs"]
mod tests;
