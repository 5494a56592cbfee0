//! A wrong `rm -rf` and `deltree` on the active are undone from a standby's trash, with curl.

use std::fs;
use std::time::Duration;

use pbx_crds::names::HTTP_PORT;
use pbx_tests::bare_hosts::{BareHosts, BareSettings, INBOX, MAILBOX, ONE_VOICEMAIL, TOKEN};
use pbx_tests::cluster::wait_until;
use rustix::fs::{FallocateFlags, fallocate};
use serde_json::Value;

const WAIT_TIMEOUT: Duration = Duration::from_secs(40);
const DIALPLAN: &str = "[default]\nexten => 700,1,Answer()\n same => n,VoiceMail(100@default,s)\n";

/// Asks a host from that host itself; returns the HTTP status and the answer.
fn curl(hosts: &BareHosts, index: usize, method: &str, path: &str, token: &str) -> (String, Value) {
    let mut curl = hosts.host(index).command("curl");
    curl.args(["-sS", "-X", method, "-w", "%{http_code}", "-H"]);
    curl.arg(format!("Authorization: Bearer {token}"));
    let output = curl
        .arg(format!("http://127.0.0.1:{HTTP_PORT}{path}"))
        .output();
    let text = String::from_utf8(output.unwrap().stdout).unwrap();
    let (body, status) = text.split_at(text.len() - 3);
    (
        status.into(),
        serde_json::from_str(body).unwrap_or_default(),
    )
}

mod extended {
    use super::*;

    #[test]
    fn what_was_deleted_on_the_active_is_restored_from_a_standby() {
        let file = |name: &str, text: &str| (name.to_owned(), text.to_owned());
        let hosts = BareHosts::start_with(BareSettings {
            clients: 2,
            has_small_disks: true,
            files: vec![
                file("extensions.conf", DIALPLAN),
                file("voicemail.conf", MAILBOX),
                file("modules.conf", ONE_VOICEMAIL),
            ],
            ..BareSettings::plain("trash", 3)
        })
        .unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let standby = (active + 1) % hosts.count();
        let ask = |method, path| curl(&hosts, standby, method, path, TOKEN);
        let monitor = |index| hosts.voicemail(index).with_file_name("monitor");
        let state = |index| {
            let recording = fs::read(monitor(index).join("2026/a.wav"));
            let message = fs::read(hosts.voicemail(index).join(INBOX).join("msg0000.wav"));
            let forward = hosts
                .console(index, "database get CF 100")
                .unwrap_or_default();
            (recording.ok(), message.ok(), forward.contains("Value: 200"))
        };
        let wait_everywhere = |what, expected: &_| {
            let is_everywhere = || Ok((0..hosts.count()).all(|index| state(index) == *expected));
            wait_until(what, WAIT_TIMEOUT, is_everywhere).unwrap();
        };

        hosts.leave_message(active, "msg0000.txt").unwrap();
        hosts.console(active, "database put CF 100 200").unwrap();
        fs::create_dir_all(monitor(active).join("2026")).unwrap();
        // It does not shrink, so that the archive has many chunks.
        let noise = (0..100_000_u32)
            .flat_map(|n| n.wrapping_pow(3).wrapping_mul(2_654_435_761).to_le_bytes());
        fs::write(
            monitor(active).join("2026/a.wav"),
            noise.collect::<Vec<u8>>(),
        )
        .unwrap();
        let saved = state(active);
        assert!(matches!(saved, (Some(_), Some(_), true)));
        wait_everywhere("the data on all nodes", &saved);

        fs::remove_dir_all(monitor(active).join("2026")).unwrap();
        fs::remove_dir_all(hosts.voicemail(active).join("default/100")).unwrap();
        hosts.console(active, "database deltree CF").unwrap();
        wait_everywhere("the deletions on all nodes", &(None, None, false));

        let (_, listing) = ask(
            "GET",
            "/v1/trash?path=/var/spool/asterisk/monitor&since=10m",
        );
        assert_eq!(
            listing["items"][0]["path"], "/var/spool/asterisk/monitor/2026/a.wav",
            "{listing:#}"
        );
        assert_eq!(
            hosts
                .metric(standby, "pbxha_trash_keys")
                .unwrap()
                .to_string(),
            "1"
        );
        for (method, path) in [
            ("GET", "/v1/trash"),
            ("POST", "/v1/trash/restore"),
            ("DELETE", "/v1/trash"),
        ] {
            assert_eq!(curl(&hosts, standby, method, path, "wrong").0, "401");
        }

        let (status, report) = ask("POST", "/v1/trash/restore?key=CF");
        assert_eq!(status, "200", "{report:#}");
        assert_eq!(state(active), (None, None, true));
        let (_, report) = ask("POST", "/v1/trash/restore");
        for (kind, count) in [
            ("messages", "restored"),
            ("files", "restored"),
            ("keys", "present"),
        ] {
            assert_eq!(report[kind][count], 1, "{report:#}");
        }
        wait_everywhere("the restored data on all nodes", &saved);
        assert_eq!(hosts.new_messages(active).unwrap(), "1");

        // The trash of the other standby gives way to what is written beside it.
        let other = (active + 2) % hosts.count();
        let trash_bytes = || hosts.metric(other, "pbxha_trash_bytes");
        assert!(trash_bytes().unwrap() > 0.0);
        let filler = fs::File::create(hosts.voicemail(other).with_file_name("filler")).unwrap();
        fallocate(&filler, FallocateFlags::empty(), 0, 130 << 20).unwrap();
        wait_until("an empty trash", WAIT_TIMEOUT, || Ok(trash_bytes()? < 1.0)).unwrap();

        assert_eq!(ask("DELETE", "/v1/trash").0, "204");
        assert_eq!(ask("POST", "/v1/trash/restore").1["reason"], "NothingFound");
    }
}
