//! What happens on real servers around pbx-ha: firewalls, addresses, upgrades, and an Asterisk that lacks something.

use super::office::{INIT, PLAIN, PackagedServers};

const FIREWALL: &str = "nft 'add table inet wall; add chain inet wall in { type filter hook input priority 0; }; add rule inet wall in th dport 5060 drop'";

mod extended {
    use super::*;

    #[test]
    fn init_checks_first_and_the_cluster_outlasts_firewalls_addresses_and_upgrades() {
        let office = PackagedServers::boot("around");
        let [active, standby, voter] = &office.servers;
        active
        .run(&format!(
            "{PLAIN}; cp modules.conf ..; sed -i '/^.modules/a noload = func_channel.so' modules.conf"
        ))
        .unwrap();
        assert!(
            office
                .refusal(0, INIT)
                .contains("remove noload = func_channel.so")
        );
        active
            .run("test ! -e /etc/pbx-ha; mv /etc/modules.conf /etc/asterisk")
            .unwrap();
        assert!(
            office
                .refusal(0, &INIT.replace("deadtime 3s", "deadtime 1s"))
                .contains("--")
        );
        let said = office.form_cluster();
        assert!(
            said.contains("ufw allow 5060/udp && ufw allow 5060/tcp && ufw allow 10000:20001/udp && ufw allow 15061/tcp"),
            "{said}"
        );
        assert!(
            voter
                .run("pbxctl check")
                .unwrap()
                .contains("--add-port=6940/tcp")
        );

        for (wrong, message) in [
            (r"\t", "line 6 has a tab"),
            (r"\xc2\xa0 ", "line 6 has a no-break space"),
        ] {
            let check = format!(
                "sed '6s/^  /{wrong}/' /etc/pbx-ha/sidecar.yaml > wrong.yaml; pbx-sidecar check --config wrong.yaml"
            );
            assert!(office.refusal(2, &check).contains(message));
        }

        standby.run(FIREWALL).unwrap();
        let said = office.refusal(2, "pbxctl switchover");
        assert!(said.contains("blocks 5060/udp, 5060/tcp of b"), "{said}");
        office.wait_status("PortsBlocked");
        standby.run("nft delete table inet wall").unwrap();

        // As at a new DHCP lease, with systemd's setting.
        let readd = "echo 1 > /proc/sys/net/ipv4/conf/eth0/promote_secondaries; ip address del 198.18.169.2/24 dev eth0; sleep 1; ip address add 198.18.169.2/24 dev eth0";
        let host = &office.lan.hosts()[1];
        assert!(
            host.command("sh")
                .args(["-ec", readd])
                .status()
                .unwrap()
                .success()
        );
        office.wait(1, "ip route get 198.18.169.3 | grep 'src 198.18.169.2'");
        for server in [active, standby] {
            server
                .run("systemctl restart nftables; systemctl restart nftables")
                .unwrap();
        }
        office.wait(2, "pbxctl status");

        standby
            .run("library=$(realpath /usr/lib/*/libssl.so.3); cp $library new; mv new $library")
            .unwrap();
        office.wait_status("RestartDue");
        standby
            .run("pbxctl status --wait && systemctl restart pbx-ha-sidecar")
            .unwrap();
        office.wait(2, "pbxctl status");
        office.wait_healthy(0);
    }
}
