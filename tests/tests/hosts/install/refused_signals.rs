//! A guard under systemd that may not kill Asterisk.

mod extended {
    use super::super::office::{PLAIN, PackagedServers};

    /// Asterisk loses its parent-death signal with its user, and the guard has no right to signal that other user.
    const OTHER_USER: &str = "AmbientCapabilities=CAP_SETUID CAP_DAC_OVERRIDE
ExecStart=
ExecStart=/usr/bin/pbx-guard pbx --socket /run/pbx-ha/guard.sock -- setpriv --reuid=nobody /usr/sbin/asterisk -f -C /run/pbx-ha/config/current/asterisk.conf -n";
    const NO_KILL: &str = "SystemCallFilter=~kill\nSystemCallErrorNumber=EACCES";

    #[test]
    fn systemd_ends_an_asterisk_that_outlives_its_leash_and_the_status_names_a_filter() {
        let office = PackagedServers::boot("noKill");
        let [first, standby, _] = &office.servers;
        first.run(PLAIN).unwrap();
        office.form_cluster();
        let restart_with = |settings: &str| {
            let script = format!(
                "folder=/etc/systemd/system/pbx-ha-asterisk.service.d; mkdir -p $folder
                printf '[Service]\\n%s\\n' '{settings}' > $folder/policy.conf
                systemctl daemon-reload; systemctl restart pbx-ha-asterisk"
            );
            standby.run(&script).unwrap();
        };

        restart_with(OTHER_USER);
        office.wait(1, "pgrep -u nobody -x asterisk > survivor");
        // As the leash's timer does.
        standby
            .run("kill -KILL $(ps -o ppid= -p $(head -1 survivor))")
            .unwrap();
        office.wait(1, "test ! -e /proc/$(head -1 survivor)");
        office.wait(1, "journalctl -u pbx-ha-asterisk | grep KillRefused");

        restart_with(NO_KILL);
        office.wait_status("GuardCannotKill");
        assert!(standby.run("pgrep -x asterisk").is_err());

        restart_with("");
        office.wait_healthy(0);
    }
}
