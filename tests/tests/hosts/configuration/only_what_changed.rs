//! An edit does to the active's Asterisk what its owner would have done by hand, and no more.

use std::time::Duration;

use pbx_tests::bare_hosts::{BareHosts, BareSettings, DIALPLAN, settings, wait_files};

const TIMEOUT: Duration = Duration::from_secs(40);
const PJSIP: &str = "[udp]\ntype=transport\nbind=0.0.0.0:5060\n#include phones.conf\n";

/// An office whose night service was switched on by a call.
struct Office {
    hosts: BareHosts,
    active: usize,
}

fn dialplan() -> String {
    format!("[globals]\nNIGHT=0\n{DIALPLAN}")
}

impl Office {
    fn start(name: &str) -> Self {
        let files = [
            ("extensions.conf", dialplan()),
            ("pjsip.conf", PJSIP.into()),
            ("phones.conf", String::new()),
        ];
        let hosts = BareHosts::start_with(BareSettings {
            files: files.map(|(name, text)| (name.into(), text)).into(),
            sections: ["{}", "{}", "voteOnly: true"].map(Into::into).into(),
            ..settings(name)
        })
        .unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        Self { hosts, active }
    }

    fn show(&self, command: &str) -> String {
        self.hosts.console(self.active, command).unwrap()
    }

    /// Returns whether the night service has outlasted the edit.
    fn keeps_night_at(&self, name: &str, text: &str) -> bool {
        self.show("dialplan set global NIGHT 1");
        let before = self.hosts.report(self.active).unwrap();
        for index in [0, 1] {
            self.hosts.write_file(index, name, text).unwrap();
        }
        wait_files(&self.hosts, self.active, &before).unwrap();
        let after = self.hosts.report(self.active).unwrap();
        assert_eq!((after.problem, after.epoch), (None, before.epoch), "{name}");
        self.show("dialplan show globals").contains("NIGHT=1")
    }
}

#[test]
fn a_new_phone_leaves_the_night_service_on() {
    let office = Office::start("night");
    assert!(office.keeps_night_at("phones.conf", "[300]\ntype=endpoint\n"));
    assert!(office.show("pjsip show endpoints").contains(" 300 "));
}

mod extended {
    use super::*;

    #[test]
    fn each_file_reaches_its_own_modules_and_an_unknown_one_reaches_all() {
        let office = Office::start("readers");
        for (name, text, command, shown) in [
            (
                "voicemail.conf",
                "[default]\n300 => 1234,Ann\n",
                "voicemail show users",
                "Ann",
            ),
            (
                "queues.conf",
                "[sales]\nmember => Local/100@default\n",
                "queue show",
                "sales",
            ),
            (
                "features.conf",
                "[featuremap]\nblindxfer = *77\n",
                "features show",
                "*77",
            ),
            (
                "acl.conf",
                "[office]\ndeny = 192.0.2.1\n",
                "acl show",
                "office",
            ),
            (
                "rtp.conf",
                "[general]\nrtpstart = 12346\nrtpend = 13000\n",
                "rtp show settings",
                "12346",
            ),
            (
                "cdr.conf",
                "[general]\nunanswered = yes\n[csv]\nloguniqueid = yes\n",
                "cdr show status",
                "unanswered calls:       Yes",
            ),
            (
                "phones.conf",
                "[a]\ntype=identify\nendpoint=a\nmatch=192.0.2.7\n",
                "pjsip show identifies",
                "192.0.2.7",
            ),
            (
                "extensions-old.conf",
                "[default]\n",
                "dialplan show default",
                "'100'",
            ),
        ] {
            assert!(office.keeps_night_at(name, text), "{name}");
            let output = office.show(command);
            assert!(output.contains(shown), "{name}: {output}");
        }
        let edited = dialplan() + "exten => 5,1,Answer()\n";
        assert!(
            !office.keeps_night_at("extensions.conf", &edited),
            "as by hand"
        );
        assert!(!office.keeps_night_at("of_a_vendor.conf", "[general]\n"));
    }
}
