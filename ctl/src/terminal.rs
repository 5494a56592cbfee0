//! What people see: lines, tables, times, progress and questions. Colours and progress appear only on a terminal, and `NO_COLOR` is respected.

use std::io::{IsTerminal as _, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use console::{Alignment, measure_text_width, pad_str, style};
use indicatif::{ProgressBar, WeakProgressBar};
use jiff::Timestamp;
use jiff::tz::TimeZone;

use crate::options::Options;

const ESCAPE: char = '\u{1b}';
/// A shorter wait shows no progress, which would only flicker.
const PROGRESS_DELAY: Duration = Duration::from_secs(1);

/// The newest one.
static SPINNER: Mutex<Option<WeakProgressBar>> = Mutex::new(None);

/// Prints a line of the result. Foreign text in it has gone through [`plain`]; where that was forgotten, a terminal gets no more than colours.
pub fn print(line: &str) {
    let escaped = std::io::stdout()
        .is_terminal()
        .then(|| plain_with_colours(line));
    let line = escaped.as_deref().unwrap_or(line);
    // The reader has gone, as `head` does: end as a program does by SIGPIPE.
    match writeln!(std::io::stdout(), "{line}") {
        Ok(()) => {}
        Err(cause) if cause.kind() == std::io::ErrorKind::BrokenPipe => std::process::exit(141),
        Err(cause) => {
            error(&format!("cannot write the result: {cause}"));
            std::process::exit(1);
        }
    }
}

/// Prints a line that is no part of the result, on standard error.
pub fn note(line: &str) {
    let _ = writeln!(std::io::stderr(), "{}", plain(line));
}

pub fn warn(message: &str) {
    let label = style("warning:").yellow().for_stderr();
    let _ = writeln!(std::io::stderr(), "{label} {}", plain(message));
}

pub fn error(message: &str) {
    let label = style("error:").red().bold().for_stderr();
    let _ = writeln!(std::io::stderr(), "{label} {}", plain(message));
}

/// `text` with its control characters escaped, except line ends and tabs: a caller's name must not steer the terminal.
pub fn plain(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() && !matches!(character, '\n' | '\t') {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

fn plain_with_colours(text: &str) -> String {
    let is_colour = |part: &str| {
        let parameters = part.trim_start_matches(|it: char| it.is_ascii_digit() || it == ';');
        parameters.starts_with('m')
    };
    let mut parts = text.split(ESCAPE);
    let mut escaped = plain(parts.next().unwrap_or_default());
    for part in parts {
        if part.strip_prefix('[').is_some_and(is_colour) {
            escaped.push(ESCAPE);
        } else {
            escaped.extend(ESCAPE.escape_default());
        }
        escaped += &plain(part);
    }
    escaped
}

/// Aligned columns as kubectl prints them, each row on a line. Cells may have colours.
pub fn table(heading: &[&str], rows: &[Vec<String>]) -> String {
    let heading: Vec<String> = heading.iter().map(|&name| name.to_owned()).collect();
    let lines = || std::iter::once(&heading).chain(rows);
    let width = |column: usize| {
        lines()
            .filter_map(|row| row.get(column))
            .map(|cell| measure_text_width(cell))
            .max()
    };
    let widths: Vec<usize> = (0..heading.len()).filter_map(width).collect();
    let mut text = String::new();
    for row in lines() {
        let cells = row
            .iter()
            .zip(&widths)
            .map(|(cell, width)| pad_str(cell, *width, Alignment::Left, None));
        text.push_str(cells.collect::<Vec<_>>().join("   ").trim_end());
        text.push('\n');
    }
    text
}

/// A time in the user's time zone, with that zone.
pub fn local_time(time: Timestamp) -> String {
    time.to_zoned(TimeZone::system())
        .strftime("%Y-%m-%d %H:%M:%S %Z")
        .to_string()
}

/// How long before `now` something was, as kubectl prints an age: `45s`, `12m`, `7h`, `3d`.
pub fn age(time: Timestamp, now: Timestamp) -> String {
    match (now.as_second() - time.as_second()).max(0) {
        seconds @ ..120 => format!("{seconds}s"),
        seconds @ ..7_200 => format!("{}m", seconds / 60),
        seconds @ ..172_800 => format!("{}h", seconds / 3_600),
        seconds => format!("{}d", seconds / 86_400),
    }
}

/// `1 call`, `2 calls`.
pub fn counted(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// A spinner on standard error, which is erased when it is dropped.
pub fn spinner(message: &str) -> ProgressBar {
    let spinner = ProgressBar::new_spinner().with_message(plain(message));
    spinner.enable_steady_tick(Duration::from_millis(120));
    *SPINNER.lock().unwrap_or_else(PoisonError::into_inner) = Some(spinner.downgrade());
    spinner
}

/// Runs `work`, which may wait for a machine. If that takes long, and no spinner turns yet, one shows `message`. Of nested calls the outermost speaks.
pub fn with_progress<T>(message: &str, work: impl FnOnce() -> T) -> T {
    static IS_TAKEN: AtomicBool = AtomicBool::new(false);
    if !std::io::stderr().is_terminal() {
        return work();
    }
    let take_turn = || !IS_TAKEN.swap(true, Ordering::Relaxed);
    let mut has_turn = take_turn();
    let (running, ended) = mpsc::channel::<()>();
    thread::scope(|scope| {
        scope.spawn(move || {
            let mut own = None;
            while ended.recv_timeout(PROGRESS_DELAY) == Err(RecvTimeoutError::Timeout) {
                has_turn = has_turn || take_turn();
                if has_turn && !is_spinning() {
                    own = Some(spinner(message));
                }
            }
            drop(own);
            if has_turn {
                IS_TAKEN.store(false, Ordering::Relaxed);
            }
        });
        let _running = running;
        work()
    })
}

fn is_spinning() -> bool {
    let newest = SPINNER.lock().unwrap_or_else(PoisonError::into_inner);
    let newest = newest.as_ref().and_then(WeakProgressBar::upgrade);
    newest.is_some_and(|it| !it.is_finished())
}

/// Asks whether to go on in spite of `consequence`, and fails unless the answer is yes. Without a terminal only `--yes` goes on.
pub fn confirm(options: &Options, consequence: &str) -> Result<()> {
    if options.yes {
        return Ok(());
    }
    ensure!(
        std::io::stdin().is_terminal(),
        "{consequence}. Nothing was changed: add --yes to go on"
    );
    ensure!(
        ask(options, &format!("{consequence}. Go on?"))?,
        "nothing was changed"
    );
    Ok(())
}

/// Asks a person at a terminal. For a script, and with `--yes`, the answer is no.
pub fn ask(options: &Options, question: &str) -> Result<bool> {
    let (input, mut answer) = (std::io::stdin(), String::new());
    if !options.yes && input.is_terminal() {
        let _ = write!(std::io::stderr(), "{} [y/N] ", plain(question));
        input.read_line(&mut answer).context("read the answer")?;
    }
    Ok(matches!(&*answer.trim().to_lowercase(), "y" | "yes"))
}

/// Asks a person at a terminal. A script only gets the warning.
pub fn warn_or_ask(options: &Options, consequence: &str) -> Result<()> {
    if options.yes || !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
        warn(consequence);
        return Ok(());
    }
    confirm(options, consequence)
}

/// Like [`confirm`], but `--yes` does not hide the consequence.
pub fn warn_and_confirm(options: &Options, consequence: &str) -> Result<()> {
    if options.yes {
        warn(consequence);
    }
    confirm(options, consequence)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escape_sequences_become_text() {
        assert_eq!(
            plain("Zoë\u{1b}[2J\r\u{9b}x\n"),
            "Zoë\\u{1b}[2J\\r\\u{9b}x\n"
        );
    }

    #[test]
    fn only_colours_reach_a_terminal() {
        assert_eq!(
            plain_with_colours("\u{1b}[1;31ma\u{1b}[0m\u{1b}[2Jm\u{1b}]0;b\u{7}\u{9b}\n"),
            "\u{1b}[1;31ma\u{1b}[0m\\u{1b}[2Jm\\u{1b}]0;b\\u{7}\\u{9b}\n"
        );
    }

    #[test]
    fn colours_and_wide_characters_keep_columns_aligned() {
        let red = style("a").red().force_styling(true).to_string();
        let rows = [vec![red, "1".into()], vec!["東京".into(), "2".into()]];
        let text = table(&["N", "X"], &rows);
        assert_eq!(
            console::strip_ansi_codes(&text),
            "N      X\na      1\n東京   2\n"
        );
    }
}
