//! Among five servers the named one takes over, though the others rank before it.

mod extended {
    use std::time::Duration;

    use pbx_crds::Cause;
    use pbx_tests::bare_hosts::{BareHosts, last_cause, settings, wait_for_other};
    use pbx_tests::ctl::pbxctl;

    const WAIT_TIMEOUT: Duration = Duration::from_secs(40);

    #[test]
    fn among_five_servers_a_switchover_and_a_failback_reach_their_node() {
        let mut settings = settings("named");
        settings.hosts = 5;
        settings.failover.preferred_node = Some("pbx-4".into());
        let hosts = BareHosts::start_with(settings).unwrap();
        let first = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        if first != 4 {
            assert_eq!(wait_for_other(&hosts, first, WAIT_TIMEOUT).unwrap(), 4);
        }
        for named in [3, 2] {
            hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
            let name = format!("pbx-{named}");
            let ran = pbxctl(&hosts, 4, &["switchover", "--yes", &name]).unwrap();
            ran.assert(0, &[&format!("{name} is active")]);
            let cause = |node| last_cause(&hosts.report(node).unwrap());
            assert_eq!(cause(named), Some(Cause::Switchover));
            assert_eq!(wait_for_other(&hosts, named, WAIT_TIMEOUT).unwrap(), 4);
            assert_eq!(cause(4), Some(Cause::Preferred));
        }
    }
}
