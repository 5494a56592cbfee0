//! Servers with a GUI that an earlier release has set up, upgraded by the steps of docs/servers/upgrade.md.

mod extended {
    use pbx_tests::images::{Release, build_release};
    use pbx_tests::systemd_server::START_PACKAGES;

    use super::super::gui::{LEADS, wait_follows, wait_sql};
    use super::super::office::PackagedServers;

    /// Only the first server has it, so the second warns.
    const PROTECTION: &str = "/etc/fail2ban/jail.local";
    const FASTAGI: &str =
        "select value from asterisk.freepbx_settings where keyword = 'LAUNCH_AGI_AS_FASTAGI'";

    /// The units and scripts are those of the present package.
    fn start(name: &str, release: Release) -> PackagedServers {
        let (office, programs) = (PackagedServers::boot(name), build_release(release).unwrap());
        for server in &office.servers {
            for name in ["pbx-guard", "pbx-service", "pbx-sidecar", "pbxctl"] {
                server.receive(&programs.join(name)).unwrap();
            }
            server.run("install pbx-service /usr/lib/pbx-ha; install pbx-guard pbx-sidecar pbxctl /usr/bin").unwrap();
        }
        let [first, second, _] = &office.servers;
        first.install_gui().unwrap();
        first
            .run(&format!("install -D /dev/null {PROTECTION}"))
            .unwrap();
        second.run(START_PACKAGES).unwrap();
        office.form_cluster();
        office.wait(0, LEADS);
        wait_follows(&office, 1);
        office
    }

    #[test]
    fn gui_of_release_0_6_works_through_the_upgrade_and_gets_its_settings_back() {
        let office = start("guiUp6", Release::V0_6);
        let [first, second, _] = &office.servers;
        office.wait_status(PROTECTION);
        first.run("pbxctl acknowledge ServiceWarning").unwrap();
        office.wait(2, "pbxctl status");

        let upgrade = |at: usize| {
            let script = "dpkg --install pbx-ha_*.deb; pbxctl status --wait; systemctl restart pbx-ha-sidecar pbx-ha-services";
            office.servers[at].run(script).unwrap();
            office.wait(at, "pbxctl status");
        };
        let add_and_move = |extension: u64, from: usize, to: usize| {
            wait_follows(&office, to);
            office.servers[from].add_extension(extension).unwrap();
            let query =
                format!("select count(*) from asterisk.users where extension = {extension}");
            wait_sql(&office, to, &query, "1");
            office.wait(2, "pbxctl status");
            office.servers[from].run("pbxctl switchover --yes").unwrap();
            office.wait(to, LEADS);
            office.wait_healthy(to);
            let call = office.call(&extension.to_string());
            call.unwrap().hang_up().unwrap();
        };
        upgrade(1);
        add_and_move(101, 0, 1);
        add_and_move(102, 1, 0);
        upgrade(2);
        add_and_move(103, 0, 1);
        upgrade(0);
        add_and_move(104, 1, 0);
        wait_follows(&office, 1);
        office.wait(2, "pbxctl status");
        let report = second.report().unwrap();
        assert_eq!(report.release.as_deref(), Some(env!("CARGO_PKG_VERSION")));
        assert!(report.acknowledged[0].message.contains(PROTECTION));

        assert_eq!(first.sql(FASTAGI).unwrap(), "0\n");
        second.run("dpkg --remove pbx-ha").unwrap();
        first.run("dpkg --remove pbx-ha").unwrap();
        assert_eq!(first.sql(FASTAGI).unwrap(), "1\n");
    }
}
