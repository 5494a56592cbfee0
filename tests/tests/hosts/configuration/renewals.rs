//! A TLS transport gets a renewed certificate by a reload, and by a move only if that fails.

mod extended {
    use std::net::SocketAddrV4;
    use std::process::Stdio;
    use std::time::Duration;

    use pbx_crds::cluster::TrunkPolicy;
    use pbx_tests::bare_hosts::{
        BareHosts, BareSettings, VIP, end_calls, vip_settings, wait_files, wait_for_other,
    };
    use pbx_tests::call::Call;
    use pbx_tests::certificate;
    use pbx_tests::cluster::wait_until;

    const TIMEOUT: Duration = Duration::from_mins(1);
    const TLS: &str = "[anonymous]\ntype=endpoint\ncontext=default\nallow=!all,ulaw\n[tls]\ntype=transport\nprotocol=tls\ncert_file=/etc/asterisk/sip.crt\npriv_key_file=/etc/asterisk/sip.key\n";

    /// A new certificate and its key.
    fn key_pair() -> [(String, String); 2] {
        let folder = tempfile::tempdir().unwrap();
        let files = certificate::self_signed(folder.path(), [127, 0, 0, 1].into()).unwrap();
        let read = |path| std::fs::read_to_string(path).unwrap();
        [
            ("sip.crt".into(), read(&files.certificate)),
            ("sip.key".into(), read(&files.key)),
        ]
    }

    /// `more` follows the options of the TLS transport.
    fn start(mut settings: BareSettings, more: &str) -> (BareHosts, usize) {
        settings.files.extend(key_pair());
        settings.files.push((
            "pjsip.conf".into(),
            format!("[udp]\ntype=transport\nbind={VIP}:5060\n{TLS}bind={VIP}:5061\n{more}"),
        ));
        settings.calls.recover = true;
        let hosts = BareHosts::start_with(settings).unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        (hosts, active)
    }

    /// Returns the new certificate.
    fn renew(hosts: &BareHosts) -> String {
        let pair = key_pair();
        for index in 0..hosts.count() {
            for (name, text) in &pair {
                hosts.write_file(index, name, text).unwrap();
            }
        }
        pair[0].1.clone()
    }

    fn openssl(hosts: &BareHosts) -> std::process::Command {
        let address = format!("{VIP}:5061");
        let mut openssl = hosts.lan().hosts()[hosts.count()].command("timeout");
        openssl.args([
            "120",
            "openssl",
            "s_client",
            "-cipher",
            "ALL:@SECLEVEL=0",
            "-connect",
            &address,
        ]);
        openssl
    }

    fn serves(hosts: &BareHosts, certificate: &str) -> bool {
        let shown = openssl(hosts).stdin(Stdio::null()).output().unwrap();
        String::from_utf8_lossy(&shown.stdout).contains(certificate)
    }

    #[test]
    fn calls_and_idle_connections_outlast_a_renewal_on_the_same_asterisk() {
        let (hosts, active) = start(vip_settings("renewed"), "method=tlsv1_2\n");
        let pid = hosts.asterisk(active).unwrap().pid;
        let calls = {
            let (caller, target) = (hosts.host(hosts.count()), SocketAddrV4::new(VIP, 5060));
            let call = |_| Call::begin(&caller.path(), caller.address, target, "100").unwrap();
            (0..3).map(call).collect()
        };
        // Asterisk closes a connection that sends no request.
        let mut idle = openssl(&hosts);
        let mut idle = idle
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let request = "OPTIONS sip:a@b SIP/2.0\r\nVia: SIP/2.0/TLS c;branch=z9hG4bK1\r\nFrom: <sip:a@b>;tag=1\r\nTo: <sip:a@b>\r\n\
            Call-ID: 1\r\nCSeq: 1 OPTIONS\r\nContent-Length: 0\r\n\r\n";
        std::io::Write::write_all(idle.stdin.as_mut().unwrap(), request.as_bytes()).unwrap();
        for _ in 0..2 {
            let before = hosts.report(active).unwrap();
            let certificate = renew(&hosts);
            wait_files(&hosts, active, &before).unwrap();
            assert_eq!(hosts.wait_healthy(TIMEOUT).unwrap(), active);
            assert_eq!(hosts.asterisk(active).unwrap().pid, pid);
            assert!(serves(&hosts, &certificate));
        }
        assert_eq!(idle.try_wait().unwrap(), None, "its connection was closed");
        drop(idle.stdin.take());
        idle.wait().unwrap();
        assert_eq!(end_calls(calls), 0);
    }

    #[test]
    fn a_transport_without_a_method_is_renewed_without_a_move() {
        let (hosts, active) = start(vip_settings("oldTls"), "");
        let (before, certificate) = (hosts.report(active).unwrap(), renew(&hosts));
        wait_files(&hosts, active, &before).unwrap();
        assert!(serves(&hosts, &certificate));
        assert_eq!(hosts.report(active).unwrap().epoch, before.epoch);
    }

    /// The sidecar has none of these ciphers.
    #[test]
    fn a_certificate_that_is_not_seen_after_the_reload_moves_the_role() {
        let (hosts, active) = start(
            vip_settings("unseen"),
            "method=tlsv1_2\ncipher=AES128-CCM,ECDHE-ECDSA-AES128-CCM\n",
        );
        let before = hosts.report(active).unwrap().config_hash;
        renew(&hosts);
        let successor = wait_for_other(&hosts, active, TIMEOUT).unwrap();
        assert_ne!(hosts.report(successor).unwrap().config_hash, before);
    }

    #[test]
    fn a_reload_that_hangs_moves_the_role() {
        let mut settings = vip_settings("hangs");
        settings.trunks = TrunkPolicy::Untouched;
        let options = "[options]\nexecincludes=yes\n";
        settings
            .files
            .push(("asterisk.conf".into(), options.into()));
        let (hosts, active) = start(
            settings,
            "#exec while test -e /tmp/hang\\; do sleep 1\\; done\n",
        );
        let flag = format!(
            "/proc/{}/root/tmp/hang",
            hosts.asterisk(active).unwrap().pid
        );
        std::fs::write(flag, "").unwrap();
        let certificate = renew(&hosts);
        wait_for_other(&hosts, active, TIMEOUT).unwrap();
        wait_until("the new certificate", TIMEOUT, || {
            Ok(serves(&hosts, &certificate))
        })
        .unwrap();
    }
}
