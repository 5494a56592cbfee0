//! The fence beside another version of nft, and hosts on which it cannot be loaded. The old nft is this machine's, the new one that of the sidecar's image.

use std::fs;
use std::time::Duration;

use pbx_crds::report::ReportedRole;
use pbx_tests::bare_hosts::{
    BareHosts, BareSettings, PBX, VIP, VIP6, settings, vip_settings, wait_for_other,
};
use pbx_tests::call::Call;
use pbx_tests::cluster::wait_until;
use pbx_tests::images::{Architecture, nft};
use pbx_tests::neighbours::{wait_answered, who_has};
use pbx_tests::progress::output_of;
use pbx_tests::tools::make_executable;
use tempfile::TempDir;

use crate::SHORT_TIMEOUT;

const TIMEOUT: Duration = Duration::from_mins(1);
/// How long the phone listens for an answer that must not come.
const SILENCE: Duration = Duration::from_millis(300);
const FIREWALL_RELOAD: &str =
    "flush ruleset; add table inet firewall; add set inet firewall banned { type ipv4_addr; }";
/// The old nft, without the command by which the sidecar gets around its crash.
const CRASHING_NFT: &str = "exec /usr/sbin/nft \"$@\" < <(grep -v '^list ')";

struct TwoNfts {
    hosts: BareHosts,
    image: TempDir,
}

impl TwoNfts {
    /// Also returns the active and the two standbys.
    fn start(settings: BareSettings) -> (Self, [usize; 3]) {
        let image = tempfile::tempdir().unwrap();
        nft::copy_to(Architecture::NATIVE, image.path()).unwrap();
        let hosts = BareHosts::start_with(settings).unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        (
            Self { hosts, image },
            [0, 1, 2].map(|after| (active + after) % 3),
        )
    }

    fn new_nft(&self, index: usize, commands: &str) -> String {
        let mut chroot = self.hosts.host(index).command("chroot");
        output_of(chroot.arg(self.image.path()).args([nft::PROGRAM, commands])).unwrap()
    }

    /// From now on the host's sidecar runs `script` as nft.
    fn set_nft(&self, index: usize, script: &str) {
        let folder = self.hosts.folder(index).join("bin");
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join("nft"), format!("#!/bin/bash\n{script}\n")).unwrap();
        make_executable(&folder.join("nft")).unwrap();
    }

    fn has_rules(&self, index: usize) -> bool {
        self.new_nft(index, "list ruleset").contains("jump gate")
    }

    fn wait_rules(&self, index: usize) {
        wait_until("the rules to be back", SHORT_TIMEOUT, || {
            Ok(self.has_rules(index))
        })
        .unwrap();
    }

    fn break_fence(&self, index: usize) {
        self.set_nft(index, CRASHING_NFT);
        self.new_nft(index, FIREWALL_RELOAD);
    }

    fn wait_crash_reported(&self, index: usize) {
        wait_until("the crash of nft to be reported", SHORT_TIMEOUT, || {
            let report = self.hosts.report(index)?;
            let problem = report
                .problem
                .filter(|_| report.ready == (report.role == ReportedRole::Active));
            Ok(problem
                .is_some_and(|it| it.reason == "FenceNotLoaded" && it.message.contains("SIGSEGV")))
        })
        .unwrap();
    }

    fn wait_addresses_removed(&self, index: usize) {
        wait_until("the addresses to be removed", SHORT_TIMEOUT, || {
            let shown = self.hosts.host(index).ip("addr show")?;
            Ok(!shown.contains(&VIP.to_string()) && !shown.contains(VIP6))
        })
        .unwrap();
    }

    fn assert_only_answer_is_from(&self, index: usize) {
        let phone = self.hosts.host(3);
        wait_answered(phone, VIP.into(), SHORT_TIMEOUT).unwrap();
        assert_eq!(
            who_has(phone, VIP, SILENCE).unwrap(),
            [self.hosts.host(index).mac()].into()
        );
    }
}

#[test]
fn without_a_fence_standbys_drop_the_addresses_and_vote_and_the_active_keeps_its_calls() {
    let (office, [active, second, third]) = TwoNfts::start(vip_settings("nftGone"));
    let (hosts, phone) = (&office.hosts, office.hosts.host(3));
    let call = Call::begin(&phone.path(), phone.address, PBX, "100").unwrap();
    office.break_fence(third);
    office.wait_addresses_removed(third);
    office.wait_crash_reported(third);
    for index in [active, second] {
        office.break_fence(index);
        office.wait_crash_reported(index);
        office.assert_only_answer_is_from(active);
    }
    assert_eq!(hosts.actives(), [active]);
    call.hang_up().unwrap();

    // Rules are left that shut the active out. It hands over once a standby has a fence again, by the votes of nodes that have none.
    let shut = format!(
        "table inet pbxha_office {{ chain left {{ type filter hook input priority 0; ip daddr {VIP} drop; }}; }}"
    );
    office.new_nft(active, &shut);
    wait_until("the active to know that it is shut", SHORT_TIMEOUT, || {
        let problem = hosts.report(active)?.problem;
        Ok(problem.is_some_and(|it| !it.message.contains("goes on serving")))
    })
    .unwrap();
    office.new_nft(second, "flush ruleset");
    assert_eq!(wait_for_other(hosts, active, TIMEOUT).unwrap(), second);
    office.wait_addresses_removed(active);
    office.assert_only_answer_is_from(second);

    office.new_nft(active, "flush ruleset");
    // As after an upgrade of the package, no rule changes.
    fs::remove_file(hosts.folder(third).join("bin/nft")).unwrap();
    assert_eq!(hosts.wait_healthy(TIMEOUT).unwrap(), second);
    office.assert_only_answer_is_from(second);
}

mod extended {
    use super::*;

    #[test]
    fn the_image_of_each_architecture_has_its_own_nft() {
        for architecture in Architecture::ALL {
            let image = tempfile::tempdir().unwrap();
            nft::copy_to(architecture, image.path()).unwrap();
            let found = Architecture::of_program(&image.path().join(nft::PROGRAM));
            assert_eq!(found.unwrap(), architecture);
        }
    }

    #[test]
    fn old_and_new_nft_load_the_fence_beside_each_others_sets() {
        let mut settings = vip_settings("nftBoth");
        settings.calls.recover = true;
        let (office, [active, server, _]) = TwoNfts::start(settings);
        let image = office.image.path().display();
        office.set_nft(
            active,
            &format!("exec chroot {image} {} \"$@\"", nft::PROGRAM),
        );
        let old_nft = |commands| office.hosts.host(active).nft(commands);

        old_nft("flush ruleset").unwrap();
        office.wait_rules(active);
        old_nft("list ruleset").expect("the fence's sets crash no old nft");

        for index in [active, server] {
            office.new_nft(index, FIREWALL_RELOAD);
            office.wait_rules(index);
        }
        assert_eq!(office.hosts.wait_healthy(TIMEOUT).unwrap(), active);
        office.assert_only_answer_is_from(active);
        office
            .hosts
            .request_switchover(active, &format!("pbx-{server} Immediate"))
            .unwrap();
        wait_for_other(&office.hosts, active, TIMEOUT).unwrap();
        office.assert_only_answer_is_from(server);

        office.hosts.shut_down(server).unwrap();
        assert!(!office.has_rules(server));
    }

    #[test]
    fn without_a_fence_for_its_ports_a_standby_stops_its_asterisk() {
        let ports = "network: {fence: {ports: [{port: 5060}, {port: 10000, endPort: 20000}]}}";
        let (office, [active, standby, _]) = TwoNfts::start(BareSettings {
            sections: vec![ports.into(); 3],
            ..settings("nftPort")
        });
        let hosts = &office.hosts;
        let ask =
            |index, limit| wait_answered(hosts.host(3), hosts.host(index).address.into(), limit);
        let starts = || {
            hosts
                .metric(standby, "pbxha_asterisk_starts_total")
                .unwrap()
        };
        let starts_before = starts();
        office.break_fence(standby);
        wait_until("Asterisk to stop", SHORT_TIMEOUT, || {
            Ok(hosts.asterisk(standby).is_err())
        })
        .unwrap();
        office.wait_crash_reported(standby);
        office.break_fence(active);
        office.wait_crash_reported(active);
        ask(standby, SILENCE).unwrap_err();
        ask(active, SHORT_TIMEOUT).unwrap();
        assert!(starts() <= starts_before);

        office.new_nft(standby, "delete table inet firewall");
        assert_eq!(hosts.wait_healthy(TIMEOUT).unwrap(), active);
        ask(standby, SILENCE).unwrap_err();
    }
}
