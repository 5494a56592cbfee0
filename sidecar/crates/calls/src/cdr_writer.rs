//! Has Asterisk write the call detail record of a dead Asterisk's call, through the user's own CDR and CEL back ends.
//!
//! Asterisk writes records only for channels, and refuses to change their times. So a Local channel is answered and hung up, and the true times go
//! into the userfield.

use std::time::Duration;

use pbx_asterisk::ami_client::{Ami, AmiError};
use pbx_call_state::cdr::Cdr;
use pbx_call_state::snapshot::QueueLogEntry;

use super::dialplan::{add_steps, is_accepted};

/// The pause between two records, which leaves Asterisk time for new calls.
pub const WRITE_INTERVAL: Duration = Duration::from_millis(50);
/// The pause before the first record, while the phones of lost calls dial again.
pub const FIRST_WRITE_DELAY: Duration = Duration::from_secs(1);
const CONTEXT: &str = "pbxha-records";
/// Not the extension `h`, which Asterisk runs after a hangup.
const EXTENSION_PATTERN: &str = "_[0-9A-Za-gi-z+*#]!";
/// CEL reads the channel's userfield, not the CDR's.
const STEPS: [(&str, &str); 3] = [
    ("Set", "CDR(userfield)=${PBXHA_RECORD}"),
    ("Set", "CHANNEL(userfield)=${PBXHA_RECORD}"),
    ("Answer", ""),
];

pub async fn write(ami: &Ami, cdr: &Cdr) -> Result<(), AmiError> {
    if !add_steps(ami, CONTEXT, EXTENSION_PATTERN, 1, &STEPS).await? {
        return Ok(());
    }
    let Cdr {
        answered_at,
        billsec: seconds,
        ..
    } = cdr;
    let to = Some(&*cdr.to).filter(|to| !to.starts_with(['h', '.', '-', '_']));
    let [linkedid, from, to] = [cdr.linkedid.as_deref(), Some(&cdr.from), to].map(sanitize);
    let headers = [
        ("Channel", &*format!("Local/{to}@{CONTEXT}/n")),
        ("CallerID", &format!("<{from}>")),
        (
            "Variable",
            &format!("PBXHA_RECORD=linkedid={linkedid} answer={answered_at} billsec={seconds}"),
        ),
        // A Local channel has two halves, and this one would have a record too.
        ("Variable", "CDR_PROP(disable)=1"),
        ("Account", &cdr.account_code),
        ("Application", "NoOp"),
        ("Async", "true"),
    ];
    is_accepted(ami.action("Originate", &headers).await).map(drop)
}

/// Writes a line of `queue_log` for a call that `app_queue` does not know.
pub async fn write_queue_log(ami: &Ami, entry: &QueueLogEntry) -> Result<(), AmiError> {
    let headers = [
        ("Queue", &*entry.queue),
        ("Uniqueid", &entry.id),
        ("Interface", &entry.agent),
        ("Event", entry.event),
        ("Message", &entry.message),
    ];
    is_accepted(ami.action("QueueLog", &headers).await).map(drop)
}

/// A caller chooses the numbers, and must not choose the context that is dialled.
fn sanitize(text: Option<&str>) -> &str {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"+*#.-_".contains(&byte);
    text.filter(|text| (1..80).contains(&text.len()) && text.bytes().all(is_plain))
        .unwrap_or("unknown")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_cannot_name_a_context_or_a_variable() {
        assert_eq!(sanitize(Some("+431234")), "+431234");
        for unsafe_text in ["900@outside", "1/b", "1,A=b", "${SHELL(x)}", ""] {
            assert_eq!(sanitize(Some(unsafe_text)), "unknown");
        }
    }
}
