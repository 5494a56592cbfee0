//! A security policy that refuses signals among the guard's processes. A seccomp filter stands for AppArmor, which not every kernel has.

mod extended {
    use std::time::Duration;

    use nix::libc;
    use pbx_crds::cluster::StandbyMode;
    use pbx_tests::bare_hosts::{BareHosts, BareSettings};
    use pbx_tests::cluster::wait_until;
    use rustix::process::Signal;
    use seccompiler::{
        BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
        SeccompRule,
    };

    use crate::SHORT_TIMEOUT;

    const TIMEOUT: Duration = Duration::from_mins(1);
    /// Several times what a takeover takes.
    const WATCH: Duration = Duration::from_secs(4);

    fn filter(call: i64, rules: Vec<SeccompRule>, errno: i32) -> BpfProgram {
        let answer = SeccompAction::Errno(errno.cast_unsigned());
        let architecture = std::env::consts::ARCH.try_into().unwrap();
        let rules = [(call, rules)].into();
        let filter = SeccompFilter::new(rules, SeccompAction::Allow, answer, architecture);
        filter.unwrap().try_into().unwrap()
    }

    fn without_kill() -> BpfProgram {
        filter(libc::SYS_kill, Vec::new(), libc::EACCES)
    }

    /// The request succeeds, and the signal never comes.
    fn without_parent_death_signal() -> BpfProgram {
        let request = libc::PR_SET_PDEATHSIG.cast_unsigned().into();
        let is_request =
            SeccompCondition::new(0, SeccompCmpArgLen::Dword, SeccompCmpOp::Eq, request);
        let rule = SeccompRule::new(vec![is_request.unwrap()]).unwrap();
        filter(libc::SYS_prctl, vec![rule], 0)
    }

    /// A filter concerns only its thread, and what that starts.
    fn boot_under(hosts: &BareHosts, index: usize, policy: &BpfProgram) {
        std::thread::scope(|scope| {
            scope.spawn(|| {
                seccompiler::apply_filter(policy).unwrap();
                hosts.boot(index).unwrap();
            });
        });
    }

    fn wait_refusal(hosts: &BareHosts, index: usize, signal: &str) {
        wait_until("the refusal in the report", SHORT_TIMEOUT, || {
            let problem = hosts.report(index).ok().and_then(|it| it.problem);
            Ok(problem
                .is_some_and(|it| it.reason == "GuardCannotKill" && it.message.contains(signal)))
        })
        .unwrap();
        assert!(!hosts.report(index).unwrap().ready);
    }

    /// A cold standby starts no Asterisk before its takeover, so only the guard's own check can find the fault in time.
    #[test]
    fn node_that_could_not_kill_asterisk_votes_and_never_serves_until_that_is_mended() {
        let hosts = BareHosts::prepare_with(BareSettings {
            standby: StandbyMode::Cold,
            ..BareSettings::plain("noSignal", 3)
        })
        .unwrap();
        boot_under(&hosts, 0, &without_kill());
        boot_under(&hosts, 1, &without_parent_death_signal());
        wait_refusal(&hosts, 0, "SIGKILL");
        wait_refusal(&hosts, 1, "parent-death signal");
        hosts.boot(2).unwrap();
        wait_until("the third host to serve", TIMEOUT, || {
            Ok(hosts.actives() == [2] && hosts.asterisk(2).is_ok())
        })
        .unwrap();

        hosts.crash(2).unwrap();
        let serves = wait_until("an active, or an Asterisk", WATCH, || {
            let has_asterisk = (0..2).any(|index| hosts.asterisk(index).is_ok());
            Ok(has_asterisk || !hosts.actives().is_empty())
        });
        assert!(serves.is_err());

        let first = hosts.sidecar(1).unwrap();
        first.signal(Signal::KILL).unwrap();
        wait_until("another sidecar", SHORT_TIMEOUT, || {
            Ok(hosts.sidecar(1).is_ok_and(|it| it.pid != first.pid))
        })
        .unwrap();
        wait_refusal(&hosts, 1, "parent-death signal");

        hosts.restart_guard(1).unwrap();
        wait_until("the mended host to serve", TIMEOUT, || {
            Ok(hosts.actives() == [1] && hosts.asterisk(1).is_ok())
        })
        .unwrap();
        let problem = hosts.report(1).unwrap().problem;
        assert!(problem.is_none_or(|it| it.reason != "GuardCannotKill"));

        // A pod's policy is mended by replacing the pod, which must not take its whole grace period.
        hosts.shut_down(0).unwrap();
    }
}
