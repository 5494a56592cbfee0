//! Audio that is in no plain mailbox and no fixed folder: that of messages in a database, announcements in any language, and the rest of the spool.

mod extended {
    use std::fs;
    use std::path::PathBuf;
    use std::thread::sleep;
    use std::time::Duration;

    use pbx_tests::bare_hosts::{BareHosts, INBOX};
    use pbx_tests::cluster::wait_until;
    use pbx_tests::database::pbx::{RealtimePbx, Tables, WAIT_TIMEOUT};
    use pbx_tests::database::{Engine, append};

    use crate::data::backup_folders::curl;

    const TABLE: &str = "create table messages (dir text, msgnum int, msg_id text, context text, macrocontext text, callerid text, origtime text, \
        duration text, recording bytea, flag text, category text, mailboxuser text, mailboxcontext text);";
    const VOICEMAIL: &str = "[general]\nformat = wav\nodbcstorage = office\nodbctable = messages\nodbc_audio_on_disk = yes\n[default]\n100 => 1234,Anna\n";
    const DIALPLAN: &str = "exten => 700,1,Answer()\n same => n,VoiceMail(100@default,s)\n";
    const ANNOUNCEMENT: &str = "lib/asterisk/sounds/de/custom/hello.ulaw";

    fn path(hosts: &BareHosts, index: usize, below_var: &str) -> PathBuf {
        let voicemail = hosts.voicemail(index);
        voicemail.ancestors().nth(3).unwrap().join(below_var)
    }

    #[test]
    fn audio_on_disk_and_announcements_are_replicated_and_saved_and_the_rest_is_named() {
        let (engine, tables) = (Engine::PostgreSql, Tables::OfExample);
        let pbx = RealtimePbx::start_with("audio", engine, tables, |database, files, _| {
            let modules = files["modules.conf"].replace("app_voicemail_odbc", "app_voicemail");
            files.insert("modules.conf".into(), modules);
            files.insert("voicemail.conf".into(), VOICEMAIL.into());
            append(files, "extensions.conf", DIALPLAN);
            database.sql(TABLE).map(drop)
        })
        .unwrap();
        let hosts = &pbx.hosts;
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let call = pbx.dial("700").unwrap();
        sleep(Duration::from_secs(3));
        call.hang_up().unwrap();
        wait_until("the message's row", WAIT_TIMEOUT, || {
            Ok(pbx.database.count("messages")? == 1)
        })
        .unwrap();
        let unnamed = "spool/asterisk/meetme/conference.wav";
        for file in [ANNOUNCEMENT, unnamed].map(|name| path(hosts, active, name)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "sound").unwrap();
        }
        let files = |index| {
            let audio = hosts.voicemail(index).join(INBOX).join("msg0000.wav");
            [audio, path(hosts, index, ANNOUNCEMENT)]
        };
        let contents = |index| files(index).map(|file| fs::read(file).ok());
        let wait_everywhere = |what, expected: &_| {
            let is_everywhere = || Ok((0..hosts.count()).all(|it| contents(it) == *expected));
            wait_until(what, WAIT_TIMEOUT, is_everywhere).unwrap();
        };
        let saved = contents(active);
        assert!(saved.iter().all(Option::is_some));
        wait_everywhere("the audio on all nodes", &saved);

        let archive = tempfile::NamedTempFile::new().unwrap();
        let archive = archive.path().to_str().unwrap();
        let standby = (active + 1) % hosts.count();
        curl(hosts, standby, "/v1/backup", &["-o", archive]);
        for file in files(active) {
            fs::remove_file(file).unwrap();
        }
        wait_everywhere("the deletions on all nodes", &[None, None]);
        curl(hosts, active, "/v1/restore", &["-X", "POST", "-T", archive]);
        wait_everywhere("the restored audio on all nodes", &saved);

        let wait_problems = |what, holds: fn(&str) -> bool| {
            wait_until(what, WAIT_TIMEOUT, || {
                Ok(holds(&format!("{:?}", hosts.report(active)?.data_problems)))
            })
            .unwrap();
        };
        wait_problems("the folder to be named", |status| {
            status.contains("/var/spool/asterisk/meetme is on this node alone")
        });
        fs::remove_file(path(hosts, active, unnamed)).unwrap();
        wait_problems("no problem of the data", |status| {
            !status.contains("DataSkipped") && !status.contains("DataReset")
        });
    }
}
