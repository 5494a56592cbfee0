//! Which folders every node has: Asterisk's recordings, and those that the user names.

use std::path::Path;

use kube::core::{Message, Rule};

/// Always: recordings of calls (MixMonitor, ARI, Dictate), faxes, and sounds, music and callers' names that are recorded or uploaded at run time, where
/// Asterisk, Debian and FreePBX keep them; and the [`CALL_RECORDS`].
pub const ALWAYS: [&str; 9] = [
    "/var/spool/asterisk/monitor",
    "/var/spool/asterisk/recording",
    "/var/spool/asterisk/dictate",
    "/var/lib/asterisk/sounds/custom",
    "/var/lib/asterisk/sounds/en/custom",
    "/var/lib/asterisk/moh",
    "/var/lib/asterisk/priv-callerintros",
    "/var/spool/asterisk/fax",
    CALL_RECORDS,
];

/// Of this folder, `LANGUAGE/custom` is replicated for every language.
pub const SOUNDS: &str = "/var/lib/asterisk/sounds";

/// Where the sidecars collect the CDR, CEL and `queue_log` lines of all nodes.
pub const CALL_RECORDS: &str = "/var/spool/asterisk/call-records";
/// The empty file by which `pbxctl init` asks for the records that Asterisk has written before.
pub const EARLIER_RECORDS_WANTED: &str = "/var/log/asterisk/.pbx-ha-first-server";

/// Where the sidecars keep call files until they are due. It is replicated too, but has no trash and is in no backup: a call file that came back
/// would be placed again.
pub const CALL_FILES: &str = "/var/spool/asterisk/call-files";

/// The folder of the mailboxes.
pub const VOICEMAIL: &str = "/var/spool/asterisk/voicemail";

/// Never: voicemail and AstDB have copies of their own, and another Asterisk would place the calls in `outgoing` too.
const NEVER: [&str; 4] = [
    VOICEMAIL,
    "/var/spool/asterisk/outgoing",
    "/var/spool/asterisk/tmp",
    "/var/lib/asterisk/astdb.sqlite3",
];

/// Why a folder cannot be copied; none: it can.
pub fn problem(folder: &Path) -> Option<String> {
    let is_plain = folder.is_absolute() && folder.iter().all(|name| name != "..");
    if !is_plain {
        return Some("is no absolute path: write it like /var/lib/asterisk/agi-bin".into());
    }
    let mut never = NEVER.iter().map(Path::new);
    let never = never.find(|never| folder.starts_with(never) || never.starts_with(folder))?;
    Some(format!(
        "has to do with {}, which is never copied as files: name folders beside it",
        never.display()
    ))
}

/// Validation of `spec.asterisk`: a short form of [`problem`]. In a pod the sidecar cannot see other folders.
pub fn rule() -> Rule {
    Rule::new("!has(self.copiedFolders) || !self.copiedFolders.exists(folder, folder.contains('/..') || folder.matches('^/var/spool/asterisk/(voicemail|outgoing|tmp)(/|$)'))")
        .message(Message::Message(
            "copiedFolders has voicemail, outgoing or tmp, which are never copied as files, or a path with '..': name folders beside them".into(),
        ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_local_folders_are_rejected() {
        for folder in ALWAYS
            .iter()
            .chain(&["/srv/tftp", "/var/lib/asterisk/keys"])
        {
            assert_eq!(problem(Path::new(folder)), None, "{folder}");
        }
        for folder in [
            "monitor",
            "/",
            "/var/spool/asterisk",
            "/var/lib/asterisk",
            "/var/spool/asterisk/outgoing/x",
            "/srv/../var/spool/asterisk/voicemail",
        ] {
            assert!(problem(Path::new(folder)).is_some(), "{folder}");
        }
    }
}
