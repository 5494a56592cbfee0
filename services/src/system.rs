//! Messages, other programs, systemd, durable files and locks.

use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, ErrorKind, Seek as _, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
pub use pbx_support::command::other_user::command as command_as;
use pbx_support::command::other_user::program_of;

/// Exists on a server that belongs to a cluster.
pub const SIDECAR_FILE: &str = "/etc/pbx-ha/sidecar.yaml";
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Any account of the database chooses names and the text of errors, and the runner reads our output by lines.
pub fn one_line(text: &str) -> String {
    text.trim().replace(char::is_control, " ")
}

/// Writes a line to standard error. A reader that has gone must not stop a change half way.
pub fn say(message: &str) {
    let _ = writeln!(io::stderr(), "{}", one_line(message));
}

/// Like [`say`], and the runner puts it into the status.
pub fn warn(message: &str) {
    say(&format!("warning: {message}"));
}

/// Prints the lines `key=value` of the contract.
pub fn print_fields(fields: &[(&str, String)]) -> Result<()> {
    let mut output = io::stdout().lock();
    for (key, value) in fields {
        writeln!(output, "{key}={}", one_line(value))?;
    }
    Ok(())
}

/// Runs `work`, and tells the runner meanwhile that it goes on, which begins the command's time limit anew.
pub fn with_progress<T>(what: &str, work: impl FnOnce() -> T) -> T {
    say(&format!("progress: {what}"));
    let (began, (running, ended)) = (Instant::now(), mpsc::channel::<()>());
    thread::scope(|scope| {
        scope.spawn(move || {
            let mut interval = PROGRESS_INTERVAL;
            while ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                say(&format!(
                    "progress: {what}, for {} s",
                    began.elapsed().as_secs()
                ));
                interval = (interval * 2).min(Duration::from_mins(1));
            }
        });
        let result = work();
        drop(running);
        result
    })
}

/// Without the caller's environment, in which `MYSQL_HOST` or `TAR_OPTIONS` would change its meaning.
pub fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("PATH", PATH).env("LC_ALL", "C");
    command.stdin(Stdio::null());
    command
}

/// The standard output of a command that succeeds. The error has its last message.
pub fn output_of(command: &mut Command) -> Result<Vec<u8>> {
    let program = program_of(command).to_string_lossy().into_owned();
    let ended = command.output();
    let ended = ended.with_context(|| format!("cannot run {program}"))?;
    let messages = String::from_utf8_lossy(&ended.stderr);
    let last = messages.lines().rfind(|line| !line.trim().is_empty());
    ensure!(
        ended.status.success(),
        "{program} has failed: {}",
        last.map_or_else(|| ended.status.to_string(), str::to_owned)
    );
    Ok(ended.stdout)
}

/// Like [`output_of`], for a program and its arguments.
pub fn text_of(words: &[&str]) -> Result<String> {
    let output = output_of(command(words[0]).args(&words[1..]))?;
    Ok(String::from_utf8_lossy(&output).into_owned())
}

/// A standard input with these bytes.
pub fn input(bytes: &[u8]) -> Result<File> {
    let mut file = tempfile::tempfile_in("/run").context("cannot make a file in /run")?;
    file.write_all(bytes).and_then(|()| file.rewind())?;
    Ok(file)
}

pub fn is_installed(program: &str) -> bool {
    PATH.split(':')
        .any(|it| Path::new(it).join(program).exists())
}

pub fn systemctl(arguments: &[&str]) -> Result<String> {
    text_of(&[&["systemctl"], arguments].concat())
}

pub fn has_unit(unit: &str) -> bool {
    let state = systemctl(&["show", "--property=LoadState", "--value", unit]);
    state.is_ok_and(|it| it.trim() == "loaded")
}

/// An entry of /etc/passwd.
#[derive(Clone, Debug)]
pub struct Account {
    pub uid: u32,
    pub gid: u32,
    pub home: String,
    pub shell: String,
}

impl Account {
    pub fn named(name: &str) -> Result<Self> {
        let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
        let local = users.lines().find(|it| it.split(':').next() == Some(name));
        let line = local.map_or_else(|| text_of(&["getent", "passwd", name]), |it| Ok(it.into()));
        let line = line.unwrap_or_default();
        let [_, _, uid, gid, _, home, shell] = line.trim().split(':').collect::<Vec<_>>()[..]
        else {
            bail!("there is no user {name}: install its package");
        };
        Ok(Self {
            uid: uid.parse()?,
            gid: gid.parse()?,
            home: home.into(),
            shell: shell.into(),
        })
    }
}

/// Replaces a file, whole and durably. It is root's, with this mode and group.
pub fn put(path: impl AsRef<Path>, (mode, group): (u32, u32), bytes: &[u8]) -> Result<()> {
    let path = path.as_ref();
    let new = path.with_added_extension("new");
    let written = || -> Result<()> {
        remove(&new)?;
        // Whoever opens it while its mode is wider can read what is written later.
        let mut options = File::options();
        let mut file = options
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&new)?;
        fchown(&file, None, Some(group))?;
        file.set_permissions(Permissions::from_mode(mode))?;
        file.write_all(bytes)?;
        settle(&file, &new, path)
    };
    written().with_context(|| format!("cannot write {}", path.display()))
}

/// The mode and group of a file for root alone.
pub const PRIVATE: (u32, u32) = (0o600, 0);

/// Gives `file`, which is at `from`, its name, durably.
pub fn settle(file: &File, from: &Path, to: &Path) -> Result<()> {
    file.sync_all()?;
    fs::rename(from, to)?;
    Ok(File::open(to.parent().unwrap_or(to))?.sync_all()?)
}

/// Removes a file, a link or a folder, if it is there.
pub fn remove(path: impl AsRef<Path>) -> Result<()> {
    let path = path.as_ref();
    let removed = match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::IsADirectory => fs::remove_dir_all(path),
        removed => removed,
    };
    match removed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("cannot remove {}", path.display())),
    }
}

/// Makes a folder of root's, or sets its mode.
pub fn make_folder(path: impl AsRef<Path>, mode: u32) -> Result<()> {
    let path = path.as_ref();
    fs::create_dir_all(path)
        .and_then(|()| fs::set_permissions(path, Permissions::from_mode(mode)))
        .with_context(|| format!("cannot make {}", path.display()))
}

/// The names in a folder, in order; none if it cannot be read.
pub fn names_in(folder: impl AsRef<Path>) -> Vec<String> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut names: Vec<_> = entries
        .filter_map(|it| it.file_name().into_string().ok())
        .collect();
    names.sort();
    names
}

/// Whether there is a file, a folder or a link, even one that leads nowhere.
pub fn exists(path: impl AsRef<Path>) -> bool {
    fs::symlink_metadata(path).is_ok()
}

/// Held until the file is dropped.
pub fn lock(path: &str) -> Result<File> {
    let file = File::create(path).with_context(|| format!("cannot write {path}"))?;
    let began = Instant::now();
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) if began.elapsed() < LOCK_TIMEOUT => {
                sleep(Duration::from_millis(10));
            }
            Err(_) => bail!("another command of this service is still running: it holds {path}"),
        }
    }
}
