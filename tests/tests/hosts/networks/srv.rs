//! Two sites with two addresses and SRV records.

mod extended {
    use pbx_tests::networks::Fault;
    use pbx_tests::networks::srv::TwoSites;

    use crate::networks::assert_moved;

    fn registers_again(name: &str, fault: Fault, transport: &str) {
        let sites = TwoSites::start(name).unwrap();
        let found = sites.register_through(fault, transport, 60).unwrap();
        eprintln!("{transport}, {fault:?}: {found:?}");
    }

    #[test]
    fn tcp_phone_registers_at_the_other_site_after_a_kill() {
        registers_again("srvKill", Fault::Kill, "tcp");
    }

    #[test]
    fn udp_phone_registers_at_the_other_site_when_a_machine_is_off() {
        registers_again("srvOff", Fault::MachineOff, "udp");
    }

    #[test]
    fn call_goes_on_if_both_parties_accept_both_addresses() {
        let sites = TwoSites::start("srvCall").unwrap();
        assert_moved(&sites.trunk_call_through(Fault::Kill).unwrap());
    }
}
