//! The recipe for `MetalLB`, with the real one. It is compiled from its Go module, which takes minutes.

mod extended {
    use std::time::Duration;

    use pbx_tests::cluster::wait_until;
    use pbx_tests::networks::Fault;
    use pbx_tests::networks::metallb::Announced;

    use crate::support::test_cluster;

    #[test]
    fn a_call_from_outside_goes_on_where_metallb_announces_the_address() {
        let pbx = Announced::start(&test_cluster().cluster).unwrap();
        let assert_call_goes_on = |fault| {
            let outcome = pbx.call_through(fault).unwrap();
            eprintln!("{fault:?}: {outcome:?}");
            assert_eq!(outcome.lost, None, "{fault:?}");
        };
        assert_call_goes_on(Fault::Kill);

        // In both rollouts an active of the old template hands over to one of the new.
        pbx.set_keep_service(false).unwrap();
        wait_until("the Service's removal", Duration::from_mins(1), || {
            let left = pbx.kubectl(&["get", "services,endpointslices", "--output=name"])?;
            Ok(left.is_empty())
        })
        .unwrap();
        pbx.set_keep_service(true).unwrap();
        assert_call_goes_on(Fault::MachineOff);
    }
}
