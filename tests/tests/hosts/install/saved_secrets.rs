//! What Asterisk saves into `asterisk.managedDir` has placeholders, and not their values.

mod extended {
    use crate::install::office::{PLAIN, PackagedServers};

    const FILES: &str = r"sed -i '1i[general]\nstatic=yes\nwriteprotect=no\n[globals]\nDOOR=$(PBXHA_DOOR)' extensions.conf
        printf 'exten => 900,1,NoOp()\n same => n,Set(KEY=$(PBXHA_API_KEY))\n' >> extensions.conf
        echo first-made-up | install -m 600 -o asterisk /dev/stdin API_KEY; echo 'made;up' > DOOR";

    #[test]
    fn a_saved_dialplan_has_no_secret_and_follows_the_next_change_of_one() {
        let office = PackagedServers::boot("saveKey");
        let first = &office.servers[0];
        first.run(&format!("{PLAIN}\n{FILES}")).unwrap();
        office.form_cluster();
        first.run("asterisk -rx 'dialplan add extension 901,1,Echo into default'; asterisk -rx 'dialplan save' | grep successfully").unwrap();
        office.wait(1, "grep 901 /etc/asterisk/extensions.conf");
        let saved = first.run("cat /etc/asterisk/extensions.conf").unwrap();
        assert!(!saved.contains("made"), "{saved}");
        first
            .run("echo second-made-up > /etc/asterisk/API_KEY")
            .unwrap();
        office.wait(
            0,
            "asterisk -rx 'dialplan show 900@default' | grep second-made-up; asterisk -rx 'dialplan show 901@default' | grep Echo",
        );
    }
}
