//! The sample files of the supplied image open no port.

use pbx_tests::bare_hosts::listeners::{SIP_ONLY, listeners};

use crate::support::test_cluster;

mod extended {
    use super::*;

    #[test]
    fn the_asterisk_of_a_pod_listens_only_for_sip() {
        let office = test_cluster();
        let asterisk = office.asterisk_of(&office.active_pod().unwrap()).unwrap();
        assert_eq!(listeners(asterisk.pid).unwrap(), SIP_ONLY);
    }
}
