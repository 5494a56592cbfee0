//! Takes Asterisk's sample listeners, accounts and dialplans out of the defaults. Pure.
//!
//! The defaults are usually Asterisk's `configs/samples`, which take IAX calls without a password, listen for DUNDi and Unistim, and have
//! mailboxes with published PINs. But an administrator may have edited them, on a server or in an image, so only what is recognised as a sample
//! goes. The user's files are never touched.
//!
//! A listener is closed by leaving its file out, not by `noload`: its module then declines to load, whatever modules.conf says, and a file that is
//! supplied later starts it by a reload.

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};

use crate::reading::extconfig::RealtimeMappings;
use crate::reading::parser::{self, Statement};
use crate::reading::sources::{Files, Sources};
use crate::reading::tree::{OnUnresolved, Outline, Section, Tree};

/// The files whose mere presence makes a module listen on every address. Releases after 20 lack the last three.
const LISTENERS: [(&str, &str); 7] = [
    ("iax.conf", "chan_iax2"),
    ("dundi.conf", "pbx_dundi"),
    ("unistim.conf", "chan_unistim"),
    ("ooh323.conf", "chan_ooh323"),
    ("sip.conf", "chan_sip"),
    ("skinny.conf", "chan_skinny"),
    ("mgcp.conf", "chan_mgcp"),
];

/// The sample accounts of those files, as file, section and context. None has a secret.
const ACCOUNTS: [(&str, &str, &str); 6] = [
    ("iax.conf", "guest", "public"),
    ("iax.conf", "iaxtel", "default"),
    ("iax.conf", "iaxfwd", "default"),
    ("ooh323.conf", "myuser1", "context1"),
    ("ooh323.conf", "mypeer1", "context2"),
    ("ooh323.conf", "myfriend1", "default"),
];

/// How the sample mailboxes of voicemail.conf begin: PIN and name.
const MAILBOXES: [&str; 2] = ["4242,Example Mailbox,", "5678,Company2 User,"];
/// The sample alias. Without `aliasescontext` Asterisk takes it for a mailbox and its PIN.
const ALIAS: (&str, &str) = ("1234@devices", "1234@default");

/// The sample dialplans, as file, comment marker and each [`fingerprint`] of releases 20 to 23. A dialplan goes only if no statement was edited:
/// its owner's contexts may include the sample's. The one in Lua adds its demo to the user's contexts `default` and `public`.
const DIALPLANS: [(&str, &str, &[&str]); 3] = [
    (
        "extensions.conf",
        ";",
        &["2f2117a34f3bd9d0", "0a7e633a913af5f6", "b914162b9dd58cab"],
    ),
    (
        "extensions.ael",
        "//",
        &["9aefef36d2f7bef7", "78450888c073950a", "99bcb84499ae3a87"],
    ),
    (
        "extensions.lua",
        "--",
        &["3ed05188f51ebdf2", "b682d72ef6d054f9"],
    ),
];

/// Removes the samples from the files that the user did not supply, and returns the names of the files that lost any.
pub(crate) fn remove(sources: &mut Sources) -> Vec<&'static str> {
    let names = LISTENERS.map(|(file, _)| file).into_iter();
    let names = names
        .chain(DIALPLANS.map(|(file, ..)| file))
        .chain(["voicemail.conf"]);
    let size = |sources: &Sources, file: &str| sources.files.get(file).map(Vec::len);
    let before: Vec<_> = names.map(|file| (file, size(sources, file))).collect();
    remove_samples(sources);
    let changed = before
        .into_iter()
        .filter(|(file, old)| *old != size(sources, file));
    changed.map(|(file, _)| file).collect()
}

fn remove_samples(sources: &mut Sources) {
    let Sources {
        files,
        user_files: of_user,
        ..
    } = sources;
    for (file, module) in LISTENERS {
        if !of_user.contains(file) {
            close_listener(files, file, module);
        }
    }
    if !of_user.contains("voicemail.conf") {
        remove_mailboxes(files);
    }
    for (file, comment, known) in DIALPLANS {
        let is_sample = |text: &Vec<u8>| known.contains(&&*fingerprint(text, comment));
        if !of_user.contains(file) && files.get(file).is_some_and(is_sample) {
            files.remove(file);
            if !is_optional(file) {
                files.insert(file.to_owned(), Vec::new());
            }
        }
    }
}

/// Whether this file's sample is left out altogether, so that its module does not run. extensions.conf is emptied instead: `pbx_config` also
/// provides AMI's actions on the dialplan.
pub(crate) fn is_optional(file: &str) -> bool {
    LISTENERS.iter().any(|(name, _)| *name == file)
        || ["extensions.ael", "extensions.lua"].contains(&file)
}

/// Removes the file, or only its sample accounts if the protocol is in use.
fn close_listener(files: &mut Files, file: &str, module: &str) {
    // A file that only Asterisk can read is no sample.
    let Ok(tree) = Tree::load(files, file, OnUnresolved::Fail) else {
        return;
    };
    let is_sample = |section: &Section| {
        let context = section.values("context").last().unwrap_or_default();
        ACCOUNTS.contains(&(file, &section.name, context))
            && section.values("secret").next().is_none()
    };
    let has_accounts = tree.sections.iter().any(|section| {
        (is_account(section) && !is_sample(section)) || section.values("register").next().is_some()
    });
    let has_includes = tree.lines.len() > 1;
    // The other protocols' samples set their address themselves.
    let has_address = file == "iax.conf"
        && tree.sections.iter().any(|section| {
            section
                .values("bindport")
                .chain(section.values("bindaddr"))
                .next()
                .is_some()
        });
    if !has_accounts && !has_includes && !has_address && !is_requested(files, file, module) {
        files.remove(file);
        return;
    }
    let of_samples = tree.locations.iter().filter(|location| {
        let section = location.section.map(|index| &tree.sections[index]);
        &*location.file == file && section.is_some_and(is_sample)
    });
    let lines: Vec<usize> = of_samples.map(|location| location.line).collect();
    blank(files, file, |line, statement| {
        lines.contains(&line) && !matches!(statement, Statement::Include { .. })
    });
}

fn remove_mailboxes(files: &mut Files) {
    const FILE: &str = "voicemail.conf";
    let tree = Tree::load(files, FILE, OnUnresolved::Ignore).unwrap_or_default();
    let general = tree.section("general");
    let has_aliases =
        general.is_some_and(|section| section.values("aliasescontext").next().is_some());
    blank(files, FILE, |_, statement| {
        let Statement::Variable { name, value, .. } = statement else {
            return false;
        };
        MAILBOXES.iter().any(|start| value.starts_with(start))
            || (!has_aliases && (&**name, &**value) == ALIAS)
    });
}

fn is_account(section: &Section) -> bool {
    !section.is_template
        && !section.variables.is_empty()
        && !section.name.eq_ignore_ascii_case("general")
}

/// Whether another file asks for the protocol: modules.conf by name, extconfig.conf with `iaxpeers` and the like, or users.conf with `hasiax`.
fn is_requested(files: &Files, file: &str, module: &str) -> bool {
    let protocol = file.trim_end_matches(".conf");
    let sections = |name| {
        let tree = Outline::load(files, name, OnUnresolved::Ignore);
        tree.unwrap_or_default().sections
    };
    let modules = sections("modules.conf");
    let mut statements = modules.iter().flat_map(|section| &section.variables);
    let is_loaded = statements.any(|(name, value)| {
        !name.eq_ignore_ascii_case("noload") && value.trim_end_matches(".so") == module
    });
    let databases = RealtimeMappings::read(files).unwrap_or_default();
    let is_realtime = [".conf", "users", "peers"].iter().any(|family| {
        databases
            .mapping_for(&format!("{protocol}{family}"))
            .is_some()
    });
    let (users, option) = (sections("users.conf"), format!("has{protocol}"));
    let has_option = |section: &Section| section.values(&option).any(parser::is_true);
    is_loaded || is_realtime || (users.iter().any(is_account) && users.iter().any(has_option))
}

/// Blanks the lines that `is_sample` picks by index and statement.
fn blank(files: &mut Files, file: &str, is_sample: impl Fn(usize, &Statement) -> bool) {
    let Some(text) = files.get_mut(file) else {
        return;
    };
    let mut kept = Vec::with_capacity(text.len());
    for (index, line) in parser::parse(text).iter().enumerate() {
        if is_sample(index, &line.statement) {
            kept.extend(parser::blanked(line, text));
        } else {
            kept.extend(&text[line.bytes.clone()]);
        }
    }
    *text = kept;
}

/// The start of the SHA-256 of a file without comments and whitespace, which releases and packagers change more often than statements.
fn fingerprint(text: &[u8], comment: &str) -> String {
    let text = String::from_utf8_lossy(text);
    let code = text.lines().filter_map(|line| line.split(comment).next());
    let code: String = code.flat_map(str::split_ascii_whitespace).collect();
    HEXLOWER.encode(&Sha256::digest(code)[..8])
}

#[cfg(test)]
mod tests {
    use super::*;

    const IAX: &str = "[general]\nautokill=yes\n[guest]\ntype=user\ncontext=public\n";
    const WITHOUT_GUEST: &str = "[general]\nautokill=yes\n\n\n\n";

    /// What is left of the default `file` beside the user's files.
    fn left_of(file: &str, text: &str, of_user: &[(&str, &str)]) -> Option<String> {
        let mut sources = Sources::default();
        sources.files.insert(file.into(), text.into());
        for (name, text) in of_user {
            sources.files.insert((*name).into(), (*text).into());
            sources.user_files.insert((*name).into());
        }
        let reported = remove(&mut sources);
        let left = sources.files.remove(file);
        let is_unchanged =
            left.as_deref() == Some(text.as_bytes()) || sources.user_files.contains(file);
        assert_eq!(reported.contains(&file), !is_unchanged, "{reported:?}");
        left.map(|text| String::from_utf8(text).unwrap())
    }

    #[test]
    fn a_listener_without_accounts_of_its_own_loses_its_file() {
        let unrelated = [
            (
                "modules.conf",
                "[modules]\nautoload=yes\nnoload=pbx_dundi.so\n",
            ),
            ("users.conf", "[general]\nhasiax=yes\n"),
        ];
        for (file, text) in [
            ("iax.conf", IAX),
            ("dundi.conf", "[general]\nttl=32\n[mappings]\n"),
            ("unistim.conf", "[general]\nport=5000\n"),
            ("sip.conf", "[general]\n[phone](!)\ntype=friend\n"),
        ] {
            assert_eq!(left_of(file, text, &unrelated), None, "{file}");
        }
    }

    #[test]
    fn the_users_files_stay_even_if_they_are_samples() {
        let voicemail = "[default]\n1234 => 4242,Example Mailbox,root@localhost\n";
        for (file, text) in [("iax.conf", IAX), ("voicemail.conf", voicemail)] {
            assert_eq!(left_of(file, "", &[(file, text)]).unwrap(), text);
        }
    }

    #[test]
    fn an_edited_default_keeps_its_listener_and_loses_the_sample_account() {
        for own in [
            "[branch]\ntype=friend\nsecret=x\n",
            "[general](+)\nregister => a:b@192.0.2.1\n",
            "#include branch.conf\n",
            "[general](+)\nbindport = 4570\n",
        ] {
            let left = left_of("iax.conf", &format!("{IAX}{own}"), &[("branch.conf", "")]);
            assert_eq!(left.unwrap(), format!("{WITHOUT_GUEST}{own}"));
        }
        for edited in [IAX.replace("public", "from-iax"), format!("{IAX}secret=x")] {
            assert_eq!(left_of("iax.conf", &edited, &[]).unwrap(), edited);
        }
    }

    #[test]
    fn iax_that_another_file_asks_for_listens_without_the_guest() {
        for request in [
            ("modules.conf", "[modules]\nrequire = chan_iax2.so\n"),
            ("extconfig.conf", "[settings]\niaxpeers => odbc,asterisk\n"),
            ("users.conf", "[general]\nhasiax=yes\n[6000]\nsecret=x\n"),
        ] {
            let left = left_of("iax.conf", IAX, &[request]);
            assert_eq!(left.as_deref(), Some(WITHOUT_GUEST), "{request:?}");
        }
    }

    #[test]
    fn only_mailboxes_with_a_published_pin_are_removed() {
        let own = "1234 => 8071,Example Mailbox,root@localhost\n";
        let text = format!("[other]\n1234 => 5678,Company2 User,root@localhost\n[default]\n{own}");
        let left = left_of("voicemail.conf", &text, &[]).unwrap();
        assert_eq!(left, format!("[other]\n\n[default]\n{own}"));
    }

    #[test]
    fn a_dialplan_is_recognised_by_its_statements() {
        let text = "[demo]\nexten => 1,1,Answer()\n";
        let of = |text: &str| fingerprint(text.as_bytes(), ";");
        assert_eq!(of(text), of("; a\n[demo] ; b\r\n\nexten=>1,1,Answer()"));
        assert_ne!(of(text), of(&text.replace("Answer", "Hangup")));
        assert_eq!(left_of("extensions.conf", text, &[]).unwrap(), text);
    }
}
