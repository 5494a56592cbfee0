//! The test by difference: an [`Office`] as its owner wrote it goes through one ordinary day as a plain Asterisk and on a [`Platform`], and both must
//! give the same answers.

mod clients;
mod offices;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;

pub use self::offices::{Files, Office, Places};
use crate::asterisk_chroot;
use crate::call::Call;
use crate::cluster::wait_until;
use crate::netns::Lan;
use crate::plain_asterisk::PlainAsterisk;

const TIMEOUT: Duration = Duration::from_mins(2);
const MODULES: &str = "/etc/asterisk/modules.conf";
/// What Asterisk lacks and logs without its samples of listeners and dialplans, and in the supplied image (docs/differences.md).
const LISTED: [&str; 8] = [
    "JACK",
    "Jabber",
    "AELSub",
    "IAX2Provision",
    "chan_iax2: Unable to load",
    "chan_unistim: Unable to load",
    "pbx_dundi: Unable to load",
    "pbx_lua: Error loading",
];
const NEW_PIN: &str = "2468";

/// A network namespace, and its address.
pub type Client = (PathBuf, Ipv4Addr);

/// Where an office runs.
pub trait Platform: Sync {
    /// The client that the office's rules admit, and one that they do not know.
    fn clients(&self) -> [Client; 2];
    /// Where phones call.
    fn sip(&self) -> SocketAddrV4;
    /// Where the other ports are.
    fn address(&self) -> Result<Ipv4Addr> {
        Ok(*self.sip().ip())
    }
    /// Runs a command on the console of the Asterisk that serves.
    fn console(&self, command: &str) -> Result<String>;
    /// Changes these files, as the owner would.
    fn write(&self, files: &Files) -> Result<()>;
    /// Moves the role during `call`, which must go on.
    fn drill(&self, call: &mut Call) -> Result<()>;
    /// What each Asterisk has logged.
    fn log(&self) -> Result<String>;
}

/// What a day has left.
#[derive(Debug)]
pub struct Evening {
    /// Before the move, and after it.
    answers: [Answers; 2],
    applications: BTreeSet<String>,
    warnings: BTreeMap<String, String>,
}

/// By question.
type Answers = BTreeMap<String, String>;

/// The control: the office on a plain Asterisk.
pub fn plain_day(name: &str, office: Office) -> Result<Evening> {
    let lan = Lan::create(name, [198, 18, 65, 0].into(), 3)?;
    let (folder, places) = (
        tempfile::tempdir()?,
        Places::of_server(lan.hosts()[1].address),
    );
    let mut files = office.files(&places)?;
    // Debian has three modules for voicemail, which break each other. Asterisk's own build has one.
    let stock = fs::read(asterisk_chroot::rootfs()?.join(&MODULES[1..]))?;
    let modules = files.entry(MODULES.into()).or_insert(stock);
    modules
        .extend(b"[modules](+)\nnoload = app_voicemail_imap.so\nnoload = app_voicemail_odbc.so\n");
    let files = files.into_iter();
    let files: Vec<_> = files
        .map(|(path, bytes)| (path[1..].to_owned(), bytes))
        .collect();
    let asterisk = PlainAsterisk::start(&lan.hosts()[0], &folder.path().join("plain"), &files)?;
    let plain = Plain {
        asterisk,
        lan,
        _folder: folder,
    };
    wait_until("the plain Asterisk's boot", TIMEOUT, || {
        Ok(plain
            .console("core waitfullybooted")
            .is_ok_and(|it| it.contains("fully booted")))
    })?;
    let evening = day(&plain, office, &places, None)?;
    // Two systems that both refuse everything would agree.
    for (question, expected) in office.expected() {
        let found = evening.answers[1].get(*question).map(String::as_str);
        ensure!(
            found == Some(expected),
            "a plain Asterisk: {question}: {:?}",
            evening.answers[1]
        );
    }
    Ok(evening)
}

/// Fails if `office` fares otherwise on `platform` than on the `plain` Asterisk.
pub fn compare(
    platform: &dyn Platform,
    office: Office,
    places: &Places,
    plain: &Evening,
) -> Result<()> {
    let evening = day(platform, office, places, Some(plain))?;
    let mut differences = Vec::new();
    for (at, when) in ["before the move", "after the move"].iter().enumerate() {
        for (question, expected) in &plain.answers[at] {
            let found = &evening.answers[at][question];
            differences.extend(
                (found != expected)
                    .then(|| format!("{when}, {question}: {found}, and not {expected}")),
            );
        }
    }
    let missing = plain.applications.difference(&evening.applications);
    differences.extend(missing.map(|it| format!("no application {it}")));
    let further = evening
        .warnings
        .iter()
        .filter(|(kind, _)| !plain.warnings.contains_key(*kind));
    differences.extend(further.map(|(kind, line)| format!("a further warning of {kind}: {line}")));
    differences.retain(|it| !LISTED.iter().any(|known| it.contains(known)));
    ensure!(
        differences.is_empty(),
        "{office:?}:\n{}",
        differences.join("\n")
    );
    Ok(())
}

/// An agent logs in, a PIN is changed, files are edited, a certificate is renewed, and the role moves.
fn day(
    platform: &dyn Platform,
    office: Office,
    places: &Places,
    control: Option<&Evening>,
) -> Result<Evening> {
    let [(namespace, friend), _] = platform.clients();
    let call = |number| Call::begin_with_audio(&namespace, friend, platform.sip(), number);
    platform.console("queue add member Local/100@office to desk")?;
    change_pin(call("300")?)?;
    platform.write(&office.changes(places)?)?;
    let awaited = |at: usize| {
        let mut answers = Answers::new();
        // The comparison tells what has stayed different.
        wait_until("the same answers", TIMEOUT / 2, || {
            answers = clients::ask(platform, office)?;
            let is_expected = |(question, answer): &(&str, &str)| answers[*question] == *answer;
            Ok(
                control.map_or(office.expected().iter().all(is_expected), |it| {
                    it.answers[at] == answers
                }),
            )
        })
        .ok();
        answers
    };
    let before = awaited(0);
    let mut lasting = call("100")?;
    platform.drill(&mut lasting).context("the drill")?;
    let after = awaited(1);
    lasting.hang_up().context("the call through the drill")?;
    let listed = platform.console("core show applications")?;
    let applications = listed
        .lines()
        .filter_map(|it| Some(it.split_once(':')?.0.trim().to_owned()));
    Ok(Evening {
        answers: [before, after],
        applications: applications.collect(),
        warnings: warnings(&platform.log()?),
    })
}

/// Through the menu of `VoiceMailMain`, whose prompts each key cuts short.
fn change_pin(call: Call) -> Result<()> {
    let entry = format!("{NEW_PIN}#");
    for keys in ["0", "5", &entry, &entry] {
        thread::sleep(Duration::from_millis(1200));
        for key in keys.chars() {
            call.send_dtmf(key)?;
            thread::sleep(Duration::from_millis(250));
        }
    }
    thread::sleep(Duration::from_secs(1));
    call.hang_up()
}

/// A line of each kind, by its source file and its first words: the rest names paths and addresses.
fn warnings(log: &str) -> BTreeMap<String, String> {
    let warning = |line: &str| {
        let (_, rest) = line.split_once("WARNING[").or(line.split_once("ERROR["))?;
        let (source, text) = rest.split_once(' ')?.1.split_once(".c:")?;
        let words = text
            .split(' ')
            .filter(|it| !it.is_empty() && it.chars().all(char::is_alphabetic));
        Some(format!(
            "{source}: {}",
            words.take(4).collect::<Vec<_>>().join(" ")
        ))
    };
    log.lines()
        .filter_map(|line| Some((warning(line)?, line.into())))
        .collect()
}

struct Plain {
    asterisk: PlainAsterisk,
    lan: Lan,
    _folder: TempDir,
}

impl Platform for Plain {
    fn clients(&self) -> [Client; 2] {
        [1, 2]
            .map(|at| &self.lan.hosts()[at])
            .map(|host| (host.path(), host.address))
    }

    fn sip(&self) -> SocketAddrV4 {
        SocketAddrV4::new(self.lan.hosts()[0].address, 5060)
    }

    fn console(&self, command: &str) -> Result<String> {
        self.asterisk.console(command)
    }

    fn write(&self, files: &Files) -> Result<()> {
        for (path, bytes) in files {
            fs::write(self.asterisk.root().join(&path[1..]), bytes)?;
        }
        // Asterisk compares whole seconds, and looks at these certificates only if their `.conf` has changed.
        for name in ["http.conf", "manager.conf"] {
            let file = fs::File::open(self.asterisk.root().join("etc/asterisk").join(name))?;
            file.set_modified(std::time::SystemTime::now())?;
        }
        self.console("core reload").map(drop)
    }

    fn drill(&self, _: &mut Call) -> Result<()> {
        Ok(())
    }

    fn log(&self) -> Result<String> {
        let path = self.asterisk.root().join("var/log/asterisk/messages.log");
        Ok(fs::read_to_string(path)?)
    }
}
