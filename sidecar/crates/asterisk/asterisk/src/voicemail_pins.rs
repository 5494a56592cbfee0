//! Makes the running Asterisk take the PINs in the mailboxes' `secret.conf`, which it reads only together with voicemail.conf. Replication, a restore or
//! an administrator may write them at any time.
//!
//! The active also records in each file which configured PIN it replaces, and removes it when the user's files have another, or lose the mailbox (`config/src/overlays/voicemail.rs`).
//! With `asterisk.managedDir` it writes the PIN into that folder too, where a GUI reads it. The file then stays, and tells that the PIN was set by phone.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use pbx_asterisk_config::write_back::replace_file;
use pbx_asterisk_config::{ConfiguredPins, PinVerdict, VOICEMAIL_CONF, with_pin};
use pbx_crds::Reason;
use pbx_crds::error_chain::chain;
use pbx_crds::report::Problem;
use pbx_support::clock::coalescing_timer::{sleep, sleep_coalesced};
use pbx_support::clock::input_watch::watch_input;
use pbx_support::folder_watch::FolderWatch;
use pbx_support::fs::{self, OpenConfined as _};
use pbx_support::watch::LatestAndUpdate as _;
use rustix::fs::inotify::{WatchFlags, add_watch};
use tokio::io::unix::AsyncFd;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;

use crate::ami_client::AmiError;
use crate::{AsteriskProcess, BuiltConfig};

const SECRET_CONF: &str = "secret.conf";
/// Asterisk writes some 300 bytes.
const MAX_SECRET_BYTES: u64 = 64 << 10;
/// Asterisk closes the file after each line, and replication brings many files at once.
const SETTLE_TIME: Duration = Duration::from_millis(100);
/// After a failure, and without inotify.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// One for each kind of storage; at most one of them runs.
const MODULES: [&str; 3] = ["app_voicemail", "app_voicemail_odbc", "app_voicemail_imap"];

/// What the task follows.
#[derive(Clone, Debug)]
pub struct PinInputs {
    /// The PINs of the current configuration.
    pub configured: Arc<ConfiguredPins>,
    /// This node is active, and that configuration cannot be rolled back any more.
    pub may_write: bool,
    /// `asterisk.managedDir`.
    pub managed_dir: Option<PathBuf>,
}

/// The PIN in each mailbox's folder.
type Pins = BTreeMap<PathBuf, String>;

/// Follows the voicemail `folder` while there are `inputs`, and sends an `event` whenever its problem changes.
pub async fn run<E>(
    folder: PathBuf,
    mut inputs: watch::Receiver<Option<PinInputs>>,
    mut asterisk: watch::Receiver<Option<AsteriskProcess>>,
    sender: mpsc::Sender<E>,
    event: fn(Option<Problem>) -> E,
) {
    let mut follower = Follower {
        folder,
        inotify: None,
        known: None,
        needs_reload: false,
        cleared_for: None,
    };
    let (mut reported, mut has_failed) = (None, false);
    loop {
        let current = inputs.latest_and_update();
        let process = asterisk.latest_and_update();
        let is_used = current.is_some();
        let failure = match current {
            Some(current) => follower.apply(current, process).await.err(),
            None => None,
        };
        // An Asterisk that is ending explains a failure, and its end is known only later. So the retry decides.
        let is_first_failure = !has_failed && failure.is_some();
        has_failed = failure.is_some();
        if failure != reported && !is_first_failure && matches!(asterisk.has_changed(), Ok(false)) {
            reported.clone_from(&failure);
            let problem = failure.clone().map(|message| Problem {
                reason: Reason::PinNotApplied,
                message,
            });
            let _ = sender.send(event(problem)).await;
        }
        tokio::select! {
            changed = inputs.changed() => if changed.is_err() { return },
            changed = asterisk.changed() => if changed.is_err() { return },
            () = follower.wait(has_failed), if is_used => {}
        }
    }
}

struct Follower {
    folder: PathBuf,
    inotify: Option<AsyncFd<Arc<FolderWatch>>>,
    /// The result of the last scan, and the configuration at that time.
    known: Option<(Pins, Arc<ConfiguredPins>)>,
    /// The running or booting Asterisk may have read other PINs.
    needs_reload: bool,
    /// The mailboxes of the last scan that removed the PINs of others. While they stay, a PIN that is restored may wait for its mailbox.
    cleared_for: Option<Arc<ConfiguredPins>>,
}

impl Follower {
    async fn apply(
        &mut self,
        inputs: PinInputs,
        process: Option<AsteriskProcess>,
    ) -> Result<(), String> {
        if self.inotify.is_none() {
            let inotify = FolderWatch::new(&self.folder).map(Arc::new);
            self.inotify = inotify.and_then(watch_input).ok();
        }
        let inotify = self
            .inotify
            .as_ref()
            .map(|inotify| inotify.get_ref().clone());
        let (folder, configured) = (self.folder.clone(), inputs.configured.clone());
        let clears = inputs.may_write && self.cleared_for.as_ref() != Some(&configured);
        let scanned = spawn_blocking(move || scan(&folder, &inputs, clears, inotify.as_deref()));
        let (pins, result) = scanned.await.expect("reading PINs does not panic");
        if clears && result.is_ok() {
            self.cleared_for = Some(configured.clone());
        }
        // A new snapshot has the modification time that voicemail.conf had when it was built, which may hide a later `reload`.
        self.needs_reload |= self.known.as_ref().is_none_or(|(known, before)| {
            *known != pins || !(pins.is_empty() || Arc::ptr_eq(before, &configured))
        });
        self.needs_reload &= configured.is_spool_read;
        self.known = Some((pins, configured));
        if let Some(process) = process.filter(|_| self.needs_reload) {
            reload(&process.built_config).await.map_err(|error| {
                let error = chain(&error);
                format!("Asterisk may still take a voicemail PIN that was changed: {error}; this is retried, and a restart of Asterisk ends it")
            })?;
            self.needs_reload = false;
        }
        result
    }

    /// Returns when the folder may have changed.
    async fn wait(&self, has_failed: bool) {
        // A write that fails is an event too.
        let Some(inotify) = self.inotify.as_ref().filter(|_| !has_failed) else {
            return sleep_coalesced(RETRY_INTERVAL).await;
        };
        tokio::select! {
            Ok(mut ready) = inotify.readable() => {
                sleep(SETTLE_TIME).await;
                while ready.try_io(|inotify| inotify.get_ref().take()).is_ok_and(|taken| taken.is_ok()) {}
            }
            () = sleep_coalesced(inotify.get_ref().rescan_interval()) => {}
        }
    }
}

/// Reads all PINs, and with `clears` removes those whose mailbox is gone. The error is that of the first mailbox that failed.
fn scan(
    folder: &Path,
    inputs: &PinInputs,
    clears: bool,
    inotify: Option<&FolderWatch>,
) -> (Pins, Result<(), String>) {
    let watch = |folder: &Path| {
        let changes =
            WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE | WatchFlags::CLOSE_WRITE;
        // Without a watch, the next rescan or promotion finds the change.
        let _ = inotify.map(|inotify| add_watch(inotify, folder, changes | WatchFlags::ONLYDIR));
    };
    let entries = |folder: &Path| {
        watch(folder);
        names_in(folder)
    };
    let (mut pins, mut result) = (Pins::new(), Ok(()));
    for context in entries(folder) {
        for number in entries(&folder.join(&context)) {
            let mailbox = Path::new(&context).join(number);
            watch(&folder.join(&mailbox));
            let path = folder.join(&mailbox).join(SECRET_CONF);
            let applied = read(&path).and_then(|text| {
                let Some((pin, verdict)) = inputs.configured.evaluate(&mailbox, &text) else {
                    return Ok(());
                };
                pins.insert(mailbox.clone(), pin.clone());
                match verdict {
                    PinVerdict::Append(comment) if inputs.may_write => {
                        append(&path, &comment)?;
                        if let Some(folder) = &inputs.managed_dir {
                            write_through(folder, &mailbox, &pin)?;
                        }
                    }
                    PinVerdict::Remove if inputs.may_write && is_written_through(inputs, &mailbox, &pin) => {
                        renew(&path, &inputs.configured, &mailbox, &pin)?;
                    }
                    PinVerdict::Remove if inputs.may_write => {
                        fs::remove_file(&path)?;
                        pins.remove(&mailbox);
                        tracing::info!(mailbox = %mailbox.display(), "the files give a mailbox a new PIN, which replaces the one set by phone");
                    }
                    PinVerdict::Orphaned if clears => {
                        fs::remove_file(&path)?;
                        pins.remove(&mailbox);
                        tracing::info!(mailbox = %mailbox.display(), "a mailbox was removed, and loses the PIN set by phone");
                    }
                    _ => {}
                }
                Ok(())
            });
            result = result.and(applied.map_err(|error| {
                let path = path.display();
                format!("a new PIN of this mailbox may have no effect: {path}: {error}; make it a file that the sidecar can read and write, or remove it")
            }));
        }
    }
    (pins, result)
}

fn names_in(folder: &Path) -> impl Iterator<Item = OsString> + use<> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let names = entries.map(|entry| entry.file_name());
    names.filter(|name| !name.as_encoded_bytes().starts_with(b"pbx-ha-"))
}

/// Writes into the files of `folder` each PIN that was set by phone `since` then, and still counts. Returns the changed files. Blocks.
///
/// # Errors
/// If a file of `folder` cannot be replaced.
pub fn write_changed_pins(
    voicemail: &Path,
    since: SystemTime,
    folder: &Path,
) -> io::Result<BTreeMap<String, Vec<u8>>> {
    let mut changed = BTreeMap::new();
    for context in names_in(voicemail) {
        for number in names_in(&voicemail.join(&context)) {
            let mailbox = Path::new(&context).join(number);
            let path = voicemail.join(&mailbox).join(SECRET_CONF);
            let modified = fs::symlink_metadata(&path).and_then(|it| it.modified());
            // Each mailbox costs a reading of all files.
            if modified.is_ok_and(|at| at >= since)
                && let Some(pin) = read(&path).ok().and_then(|text| pin_in(&text))
                && let Some((name, text)) = with_pin(folder, &mailbox, &pin)
            {
                replace_file(folder, name.as_ref(), &text)?;
                changed.insert(name, text);
            }
        }
    }
    Ok(changed)
}

/// Of a `secret.conf` as Asterisk writes it.
fn pin_in(text: &[u8]) -> Option<String> {
    let mut lines = str::from_utf8(text).ok()?.lines();
    let value = lines.find_map(|line| line.strip_prefix("password"))?;
    Some(value.trim_matches([' ', '=', '>']).to_owned())
}

fn is_written_through(inputs: &PinInputs, mailbox: &Path, pin: &str) -> bool {
    inputs.managed_dir.as_ref().is_some_and(|folder| {
        let has_it =
            |(name, text)| fs::read(folder.join::<String>(name)).is_ok_and(|it| it == text);
        with_pin(folder, mailbox, pin).is_some_and(has_it)
    })
}

/// Records that the PIN replaces the one that is configured now.
fn renew(path: &Path, configured: &ConfiguredPins, mailbox: &Path, pin: &str) -> io::Result<()> {
    let text = format!("[general]\npassword = {pin}\n");
    match configured.evaluate(mailbox, text.as_bytes()) {
        Some((_, PinVerdict::Append(comment))) => {
            let folder = path.parent().unwrap_or(path);
            replace_file(folder, SECRET_CONF.as_ref(), (text + &comment).as_bytes())
        }
        // The configuration lacks the mailbox.
        _ => fs::remove_file(path),
    }
}

/// A mailbox that voicemail.conf does not have, such as one of users.conf, keeps its PIN in the spool alone.
fn write_through(folder: &Path, mailbox: &Path, pin: &str) -> io::Result<()> {
    let Some((name, text)) = with_pin(folder, mailbox, pin) else {
        return Ok(());
    };
    if fs::symlink_metadata(folder.join(&name))?.is_symlink() {
        return Ok(());
    }
    replace_file(folder, name.as_ref(), &text)
}

/// Neither follows a link nor waits for a pipe: the sidecar may have more rights than Asterisk, whose folder this is.
fn open(path: &Path, appends: bool) -> io::Result<File> {
    File::options()
        .read(true)
        .append(appends)
        .open_no_follow(path)
}

/// Empty if there is no such file.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    match open(path, false) {
        Ok(file) => drop(file.take(MAX_SECRET_BYTES).read_to_end(&mut text)?),
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
            ) => {}
        Err(error) => return Err(error),
    }
    Ok(text)
}

/// Appending cannot undo a write of Asterisk's at the same moment, as replacing the file could.
fn append(path: &Path, comment: &str) -> io::Result<()> {
    let mut file = open(path, true)?;
    file.write_all(comment.as_bytes())?;
    file.sync_all()
}

#[derive(Debug, thiserror::Error)]
enum ReloadError {
    #[error("failed to set the modification time of {VOICEMAIL_CONF}")]
    Touch(#[from] io::Error),
    #[error("failed to reload app_voicemail")]
    Ami(#[from] AmiError),
}

async fn reload(built_config: &BuiltConfig) -> Result<(), ReloadError> {
    // Even `voicemail reload` does nothing while this file has its size and modification time.
    fs::open(built_config.snapshot.config_dir.join(VOICEMAIL_CONF))?
        .set_modified(SystemTime::now())?;
    for module in MODULES {
        match built_config.reload(&[module]).await {
            // A module that does not run reads the PINs when it is loaded.
            Err(error @ AmiError::Refused { .. }) if !error.is_reload_under_way() => {}
            result => return Ok(result?),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHANGED: &str = "[general]\npassword = 2468\n";

    fn scanned(folder: &Path, pin: &str, may_write: bool) -> (Vec<String>, Result<(), String>) {
        let text = format!(
            "[general]\npasswordlocation=spooldir\n[default]\n100 => {pin}\n101 => {pin}\n"
        );
        let files = [(VOICEMAIL_CONF.to_owned(), text.into_bytes())].into();
        let configured = Arc::new(ConfiguredPins::read(&files).unwrap());
        let (pins, result) = scan(
            folder,
            &PinInputs {
                managed_dir: None,
                configured,
                may_write,
            },
            false,
            None,
        );
        (pins.into_values().collect(), result)
    }

    fn secret(folder: &Path, mailbox: &str) -> PathBuf {
        fs::create_dir_all(folder.join(mailbox)).unwrap();
        folder.join(mailbox).join(SECRET_CONF)
    }

    #[test]
    fn only_the_active_writes() {
        let folder = tempfile::tempdir().unwrap();
        let (folder, changed) = (folder.path(), (vec!["2468".to_owned()], Ok(())));
        let path = secret(folder, "default/100");
        fs::write(&path, CHANGED).unwrap();
        assert_eq!(scanned(folder, "1111", false), changed);
        assert_eq!(fs::read_to_string(&path).unwrap(), CHANGED);
        assert_eq!(scanned(folder, "1111", true), changed);
        assert_eq!(scanned(folder, "2222", false), changed);
        assert_eq!(scanned(folder, "2222", true), (vec![], Ok(())));
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn a_pin_goes_when_the_active_has_lost_its_mailbox_and_a_restored_one_waits_for_it() {
        let folder = tempfile::tempdir().unwrap();
        let path = secret(folder.path(), "default/100");
        let mut follower = Follower {
            folder: folder.path().into(),
            inotify: None,
            known: None,
            needs_reload: false,
            cleared_for: None,
        };
        let mut outlasts = async |mailbox: u8, may_write| {
            let text = format!("[general]\npasswordlocation=spooldir\n[default]\n{mailbox} => 1\n");
            let files = [(VOICEMAIL_CONF.to_owned(), text.into_bytes())].into();
            let inputs = PinInputs {
                configured: Arc::new(ConfiguredPins::read(&files).unwrap()),
                may_write,
                managed_dir: None,
            };
            follower.apply(inputs, None).await.unwrap();
            fs::read(&path).ok()
        };
        fs::write(&path, CHANGED).unwrap();
        let saved = outlasts(100, true).await.unwrap();
        assert!(outlasts(101, false).await.is_some(), "a trial or a reload");
        assert!(outlasts(100, true).await.is_some(), "that was refused");
        assert!(outlasts(101, true).await.is_none());
        fs::write(&path, saved).unwrap();
        assert!(outlasts(101, true).await.is_some());
        assert!(outlasts(100, true).await.is_some());
    }

    #[test]
    fn pin_that_was_written_through_is_known_as_set_by_phone_until_the_files_give_another() {
        let (spool, files) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (path, conf) = (
            secret(spool.path(), "default/100"),
            files.path().join(VOICEMAIL_CONF),
        );
        let text =
            |pin: &str| format!("[general]\npasswordlocation=spooldir\n[default]\n100 => {pin}\n");
        let run_with = |pin: &str| {
            fs::write(&conf, text(pin)).unwrap();
            let built = [(VOICEMAIL_CONF.to_owned(), text(pin).into_bytes())].into();
            let inputs = PinInputs {
                managed_dir: Some(files.path().into()),
                configured: Arc::new(ConfiguredPins::read(&built).unwrap()),
                may_write: true,
            };
            assert_eq!(scan(spool.path(), &inputs, true, None).1, Ok(()));
        };
        fs::write(&path, CHANGED).unwrap();
        run_with("1111");
        assert_eq!(fs::read_to_string(&conf).unwrap(), text("2468"));
        run_with("2468");
        fs::write(&conf, text("1111")).unwrap();
        write_changed_pins(spool.path(), SystemTime::UNIX_EPOCH, files.path()).unwrap();
        assert_eq!(fs::read_to_string(&conf).unwrap(), text("2468"));
        run_with("1111");
        assert!(!path.exists());
    }

    #[test]
    fn link_is_reported_and_other_mailboxes_go_on() {
        let folder = tempfile::tempdir().unwrap();
        let (folder, target) = (folder.path(), folder.path().join("elsewhere"));
        fs::write(&target, CHANGED).unwrap();
        std::os::unix::fs::symlink(&target, secret(folder, "default/100")).unwrap();
        fs::write(secret(folder, "default/101"), CHANGED).unwrap();
        let (pins, result) = scanned(folder, "1111", true);
        assert_eq!(pins, ["2468"]);
        assert!(result.unwrap_err().contains("default/100/secret.conf"));
        assert_eq!(fs::read_to_string(&target).unwrap(), CHANGED);
    }

    #[tokio::test]
    async fn a_failure_is_reported_once_its_retry_has_failed_too() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(folder.path().join("default/100").join(SECRET_CONF)).unwrap();
        let text = b"[general]\npasswordlocation=spooldir\n[default]\n100 => 1\n";
        let files = [(VOICEMAIL_CONF.to_owned(), text.to_vec())].into();
        let inputs = watch::Sender::new(Some(PinInputs {
            configured: Arc::new(ConfiguredPins::read(&files).unwrap()),
            may_write: false,
            managed_dir: None,
        }));
        let (asterisk, (sender, mut problems)) = (watch::Sender::new(None), mpsc::channel(1));
        let (inputs, asterisk) = (inputs.subscribe(), asterisk.subscribe());
        let started_at = std::time::Instant::now();
        let problem = tokio::select! {
            () = run(folder.path().into(), inputs, asterisk, sender, |it| it) => None,
            problem = problems.recv() => problem.flatten(),
        };
        assert_eq!(problem.unwrap().reason, Reason::PinNotApplied);
        assert!(started_at.elapsed() >= RETRY_INTERVAL / 2);
    }
}
