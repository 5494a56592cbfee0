//! `pbxctl console`, whose `asterisk -r` has root's rights.

use pbx_tests::systemd_server::Server;

pub fn assert_it_obeys_no_file_of_asterisk(server: &Server) {
    let said = server.run(
        r#"cd /run/pbx-ha/config/current; cp -p asterisk.conf logger.conf /root
        runuser -u asterisk -- sh -ec "sed -i '/^\[options\]/a execincludes = yes' asterisk.conf; echo '#exec touch /root/ran' >> logger.conf"
        echo exit | timeout 30 script -qec 'pbxctl console' /dev/null
        cat /root/asterisk.conf > asterisk.conf; cat /root/logger.conf > logger.conf"#,
    );
    let said = said.unwrap();
    assert!(!server.home("ran").unwrap().exists(), "{said}");
    assert!(said.contains("Connected to Asterisk"), "{said}");

    // As with `astctl` in asterisk.conf, and without a folder for temporary files.
    let renamed = "cd /run/asterisk; mv asterisk.ctl renamed; TMPDIR=/gone pbxctl console -- core show uptime; mv renamed asterisk.ctl";
    let said = server.run(renamed).unwrap();
    assert!(said.contains("System uptime"), "{said}");
}
