//! Files that Asterisk would refuse as a whole, each with the line that is to blame. Pure.
//!
//! Asterisk would still start, without a dialplan or without queues, and report that only in its log.

use std::path::Path;

use pbx_support::certificate::fault_of_pair;

use crate::reading::extconfig::RealtimeMappings;
use crate::reading::sources::Files;
use crate::reading::transports::Transport;
use crate::reading::tree::{OnUnresolved, Outline};

/// The files that Asterisk's own modules read with main/config.c, in releases 20 to 23. Other files may be included fragments or belong to another
/// program. pjsip.conf is checked separately (`trunks.rs`, `transports.rs`).
/// `cel_sqlite3_custom.conf` is left out: Asterisk refuses its own sample of that file, which most images contain.
pub(crate) const MODULE_CONFIG_FILES: [&str; 89] = [
    "acl.conf",
    "adsi.conf",
    "aeap.conf",
    "agents.conf",
    "alarmreceiver.conf",
    "amd.conf",
    "ari.conf",
    "calendar.conf",
    "ccss.conf",
    "cdr.conf",
    "cdr_adaptive_odbc.conf",
    "cdr_beanstalkd.conf",
    "cdr_custom.conf",
    "cdr_manager.conf",
    "cdr_odbc.conf",
    "cdr_pgsql.conf",
    "cdr_sqlite3_custom.conf",
    "cdr_tds.conf",
    "cel.conf",
    "cel_beanstalkd.conf",
    "cel_custom.conf",
    "cel_odbc.conf",
    "cel_pgsql.conf",
    "cel_tds.conf",
    "chan_dahdi.conf",
    "chan_mobile.conf",
    "chan_websocket.conf",
    "cli.conf",
    "cli_aliases.conf",
    "cli_permissions.conf",
    "codecs.conf",
    "confbridge.conf",
    "console.conf",
    "dnsmgr.conf",
    "dsp.conf",
    "dundi.conf",
    "enum.conf",
    "extensions.conf",
    "features.conf",
    "festival.conf",
    "followme.conf",
    "func_odbc.conf",
    "geolocation.conf",
    "hep.conf",
    "http.conf",
    "iax.conf",
    "iaxprov.conf",
    "indications.conf",
    "logger.conf",
    "manager.conf",
    "meetme.conf",
    "minivm.conf",
    "motif.conf",
    "musiconhold.conf",
    "ooh323.conf",
    "phoneprov.conf",
    "pjproject.conf",
    "pjsip_notify.conf",
    "pjsip_wizard.conf",
    "prometheus.conf",
    "queuerules.conf",
    "queues.conf",
    "res_config_mysql.conf",
    "res_config_odbc.conf",
    "res_config_sqlite3.conf",
    "res_corosync.conf",
    "res_curl.conf",
    "res_fax.conf",
    "res_http_media_cache.conf",
    "res_ldap.conf",
    "res_odbc.conf",
    "res_parking.conf",
    "res_pgsql.conf",
    "res_snmp.conf",
    "res_stun_monitor.conf",
    "resolver_unbound.conf",
    "rtp.conf",
    "say.conf",
    "sla.conf",
    "smdi.conf",
    "stasis.conf",
    "statsd.conf",
    "stir_shaken.conf",
    "udptl.conf",
    "unistim.conf",
    "users.conf",
    "voicemail.conf",
    "websocket_client.conf",
    "xmpp.conf",
];

/// A file, and why it is refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidFile {
    pub name: String,
    /// A sentence with the file and the line at fault, which may be one that it includes.
    pub why: String,
}

pub(crate) fn invalid(files: &Files) -> Vec<InvalidFile> {
    let mappings = RealtimeMappings::read(files).unwrap_or_default();
    let read = MODULE_CONFIG_FILES
        .iter()
        .filter(|name| mappings.mapping_for(name).is_none());
    let invalid = read.filter_map(|name| {
        let error = Outline::load(files, name, OnUnresolved::Ignore).err()?;
        Some(InvalidFile {
            name: (*name).to_owned(),
            why: error.to_string(),
        })
    });
    invalid.collect()
}

/// Asterisk reads a transport's certificate only when a phone connects, so a trial shows nothing.
pub(crate) fn invalid_certificates(
    transports: &[Transport],
    files: &Files,
    config_dir: &Path,
) -> Vec<InvalidFile> {
    let file = |path: &String| {
        files.get_key_value(Path::new(path).strip_prefix(config_dir).ok()?.to_str()?)
    };
    let invalid = transports.iter().filter_map(|transport| {
        let (certificate, key) = transport.key_pair.as_ref()?;
        let ((name, certificate), (key_name, key)) = file(certificate).zip(file(key))?;
        let fault = fault_of_pair(certificate, key).or_else(|| {
            let markers = ["BEGIN ENCRYPTED ", "Proc-Type: 4,ENCRYPTED"];
            let is_encrypted = markers.iter().any(|marker| String::from_utf8_lossy(key).contains(marker));
            (is_encrypted && !transport.has_password).then_some("the key has a passphrase: remove it, or set the transport's password")
        })?;
        Some(InvalidFile {
            name: name.clone(),
            why: format!("{name}: no phone could connect to the transport {} with it and the key in {key_name}, since {fault}", transport.name),
        })
    });
    invalid.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_refused_if_it_is_cut_off_or_has_another_key() {
        let [[certificate, key], [_, other_key]] = [(); 2].map(|()| {
            let folder = tempfile::tempdir().unwrap();
            let made = pbx_testkit::certificate::self_signed(folder.path(), [127, 0, 0, 1].into())
                .unwrap();
            [made.certificate, made.key].map(|path| std::fs::read_to_string(path).unwrap())
        });
        let transports = [Transport {
            key_pair: Some(("/c/crt".into(), "/c/key".into())),
            ..Transport::default()
        }];
        let why = |certificate: &str, key: &str| {
            let files = Files::from([
                ("crt".into(), certificate.into()),
                ("key".into(), key.into()),
            ]);
            invalid_certificates(&transports, &files, Path::new("/c"))
                .pop()
                .map(|file| file.why)
        };
        let both = format!("{key}{certificate}");
        for text in [
            both.replace('\n', "\r\n"),
            format!("\u{feff}{both}"),
            both.replace('\n', " \n"),
            both.trim().into(),
        ] {
            assert_eq!(why(&text, &text), None);
        }
        let encrypted = key.replace("PRIVATE", "ENCRYPTED PRIVATE");
        assert!(
            why(&certificate, &encrypted)
                .unwrap()
                .contains("passphrase")
        );
        assert!(why(&key, &certificate).unwrap().contains("swapped"));
        assert!(
            why(&certificate.trim().repeat(2), &key)
                .unwrap()
                .contains("line break")
        );
        assert!(
            why(&certificate, &other_key)
                .unwrap()
                .contains("not that of")
        );
        assert!(
            why(&certificate[..200], &key)
                .unwrap()
                .contains("certificate is empty or cut off")
        );
        assert!(why(&certificate, "").unwrap().contains("key is empty"));
    }

    fn errors_of(list: &[(&str, &str)]) -> Vec<String> {
        let pairs = list
            .iter()
            .map(|(name, text)| ((*name).to_owned(), text.as_bytes().to_vec()));
        let found = invalid(&pairs.collect()).into_iter();
        found.map(|file| file.why).collect()
    }

    #[test]
    fn a_file_is_refused_for_a_line_of_its_own_or_of_an_include() {
        for (text, start) in [
            ("[a]\n[b\n", "extensions.conf:2: "),
            (
                "[a]\n#include no.conf\n",
                "extensions.conf:2 includes no.conf",
            ),
            ("[a]\n#include part.conf\n", "part.conf:1: "),
        ] {
            let found = errors_of(&[("extensions.conf", text), ("part.conf", "[c\n")]);
            assert_eq!(found.len(), 1, "{found:?}");
            assert!(found[0].starts_with(start), "{found:?}");
        }
    }

    #[test]
    fn files_that_asterisk_does_not_read_are_not_checked() {
        let found = errors_of(&[
            ("part.conf", "exten => 1,1,Answer()\n"),
            ("queues.conf", "[general]\n"),
            ("voicemail.conf", "[broken\n"),
            ("extconfig.conf", "[settings]\nvoicemail.conf => odbc,x\n"),
        ]);
        assert_eq!(found, [""; 0]);
    }
}
