//! Logging for the programs beside Asterisk: JSON on standard error, filtered by `RUST_LOG`. Failed logins use Asterisk's log format instead,
//! which tools that ban addresses (fail2ban's filter `asterisk`) can read.

use std::fmt;
use std::net::IpAddr;
use std::sync::OnceLock;
use std::sync::mpsc::SyncSender;

use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::{Layer as _, SubscriberExt as _};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, filter, fmt as layer};

/// The log target that is written in Asterisk's format.
const LOGIN_TARGET: &str = "pbx_ami::logins";

/// Gets the line of each failed login too.
static LOGIN_COPIES: OnceLock<SyncSender<String>> = OnceLock::new();

/// Sets up logging. `RUST_LOG` is a level, or levels by module (`info,pbx_sidecar::daemon=debug`); if it is unset or invalid, the level is INFO.
pub fn init_json() {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"));
    // kube logs every failed request as an ERROR, though none needs a human; the caller reports the failure itself.
    let quiet = "kube_client::client::builder=off".parse();
    let filter = filter.add_directive(quiet.expect("it is a directive"));
    let json = layer::layer()
        .json()
        .flatten_event(true)
        .with_writer(std::io::stderr)
        .with_filter(filter::filter_fn(|metadata| {
            metadata.target() != LOGIN_TARGET
        }));
    let logins = layer::layer()
        .event_format(AsteriskLine)
        .with_ansi(false)
        .with_writer(std::io::stderr)
        .with_filter(filter::filter_fn(|metadata| {
            metadata.target() == LOGIN_TARGET
        }));
    tracing_subscriber::registry()
        .with(filter)
        .with(json)
        .with(logins)
        .init();
}

/// Logs a failed login. `name` must have no quotes, colons or control characters.
pub fn failed_login(address: IpAddr, name: &str) {
    let text = format!("{address} failed to authenticate as '{name}'");
    tracing::warn!(target: LOGIN_TARGET, "{text}");
    let mut line = String::new();
    if let Some(copies) = LOGIN_COPIES.get()
        && write_prefix(&mut Writer::new(&mut line)).is_ok()
    {
        // A disk that hangs must not hold up the caller.
        copies.try_send(format!("{line}{text}\n")).ok();
    }
}

/// Has the line of each failed login sent there too, for the rest of the process.
pub fn copy_failed_logins(to: SyncSender<String>) {
    LOGIN_COPIES.set(to).ok();
}

fn write_prefix(writer: &mut Writer<'_>) -> fmt::Result {
    write!(writer, "[")?;
    SystemTime.format_time(writer)?;
    write!(writer, "] NOTICE[{}] pbx-ami: ", std::process::id())
}

/// `[time] NOTICE[process] file: text`, as Asterisk's logger writes it.
struct AsteriskLine;

impl<S, N> FormatEvent<S, N> for AsteriskLine
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        write_prefix(&mut writer)?;
        context.format_fields(writer.by_ref(), event)?;
        writeln!(writer)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Write};
    use std::sync::{Arc, Mutex};

    use super::*;

    #[derive(Clone, Default)]
    struct CapturedLog(Arc<Mutex<Vec<u8>>>);

    impl Write for CapturedLog {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_failed_login_is_a_line_that_fail2ban_reads() {
        let captured = CapturedLog::default();
        let writer = captured.clone();
        let subscriber = layer::Subscriber::builder()
            .with_ansi(false)
            .event_format(AsteriskLine)
            .with_writer(move || writer.clone())
            .finish();
        let address = "192.0.2.7".parse().unwrap();
        tracing::subscriber::with_default(subscriber, || failed_login(address, "desk"));
        let line = String::from_utf8(captured.0.lock().unwrap().clone()).unwrap();
        // The form that fail2ban's filter `asterisk` expects after the timestamp.
        let filter = r"^\[\d{4}-\d\d-\d\dT[\d:.]+Z\] NOTICE\[\d+\] [^:]+: 192\.0\.2\.7 failed to authenticate as 'desk'\n$";
        assert!(regex::Regex::new(filter).unwrap().is_match(&line), "{line}");
    }
}
