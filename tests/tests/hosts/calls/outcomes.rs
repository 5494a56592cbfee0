//! The history, a recording's command and `queue_log` tell what has become of a call.

mod extended {
    use std::fs;
    use std::time::Duration;

    use pbx_crds::calls::CallsSpec;
    use pbx_tests::bare_hosts::PBX;
    use pbx_tests::cluster::wait_until;
    use pbx_tests::ctl::pbxctl;
    use pbx_tests::softphone::Softphone;
    use pbx_tests::spool::spool;

    use super::super::fixture::{RecoveringPbx, TIMEOUT};

    const DIALPLAN: &str = "[default]
exten => 10,1,Answer()
 same => n,Playback(/var/lib/asterisk/only-here)
exten => 20,1,Set(NAME=/var/spool/asterisk/monitor/a b)
 same => n,MixMonitor(${NAME}.sln,,cat '${NAME}'.sln >> '^{MIXMONITOR_FILENAME:0:-4}.copy')
 same => n,Dial(PJSIP/100,5)
exten => 30,1,Answer()
 same => n,Queue(desk,r)
exten => 31,1,Queue(desk,r)
exten => 32,1,Dial(Local/30@default/n)
";
    const FILES: [(&str, &str); 3] = [
        ("extensions.conf", DIALPLAN),
        (
            "extensions.lua",
            "extensions = {default = {['11'] = function() app.read('KEY', '', 1, '', 1, 60); app.echo() end}}",
        ),
        (
            "queues.conf",
            "[desk]\nretry=1\nringinuse=no\njoinempty=yes\n",
        ),
    ];

    #[test]
    fn a_caller_who_cannot_stay_where_it_was_counts_as_lost() {
        let office = RecoveringPbx::start("outcome", CallsSpec::default(), &FILES);
        let prompt = spool(&office.hosts, office.active()).join("../../lib/asterisk/only-here.sln");
        fs::write(prompt, vec![0; 1 << 20]).unwrap();
        let calls = ["10", "11"].map(|it| office.call(it));
        office.wait_printed("core show channels concise", &["Playback", "Read"]);
        let active = office.wait_replicated();
        office.hosts.kill_asterisk(active).unwrap();
        std::thread::scope(|scope| {
            for call in calls {
                scope.spawn(|| call.wait_end(TIMEOUT / 4).unwrap());
            }
        });
        let successor = office.hosts.wait_recovered(active, 0).unwrap();
        let why = pbxctl(&office.hosts, successor, &["why"]).unwrap();
        why.assert(0, &["EndedAtOnce", "NotResumable"]);
    }

    #[test]
    fn a_recordings_command_gets_all_parts_once() {
        let office = RecoveringPbx::start("joined", CallsSpec::default(), &FILES);
        let mut call = office.call("20");
        let file = |name: &str| {
            spool(&office.hosts, office.active())
                .join("monitor")
                .join(name)
        };
        let size = |name: &str| fs::metadata(file(name)).map_or(0, |it| it.len());
        let mut recorded = 0;
        for part in ["a b.sln", "a b.part2.sln", "a b.part3.sln"] {
            if recorded > 0 {
                office.fail_over(&mut [&mut call], 1);
            }
            wait_until(part, TIMEOUT, || Ok(size(part) > 0)).unwrap();
            recorded += size(part);
        }
        call.hang_up().unwrap();
        wait_until("the command", TIMEOUT, || Ok(size("a b.copy") >= recorded)).unwrap();
        assert_eq!(size("a b.copy"), size("a b.sln"));
        assert!(!file("a b.part2.sln").exists() && !file("a b.part3.sln").exists());
    }

    #[test]
    fn a_report_has_each_waiting_caller_once_with_its_whole_wait() {
        const WAIT: Duration = Duration::from_secs(6);
        let office = RecoveringPbx::start("report", CallsSpec::default(), &FILES);
        let mut answered = ["30", "32"].map(|it| office.call(it));
        let desk = office.hosts.host(office.hosts.count() + 2);
        office.phones[1].register(PBX, 0).unwrap();
        let ringing = Softphone::start(&desk.path(), desk.address, "101", PBX).unwrap();
        ringing.ask(&format!("dial sip:31@{PBX}")).unwrap();
        office.wait_printed("queue show desk", &["has 3 calls"]);
        std::thread::sleep(WAIT);
        office.fail_over(&mut answered.each_mut(), 2);
        office.wait_printed("queue show desk", &["has 3 calls"]);
        office.console("queue add member PJSIP/100 to desk");
        for (call, left) in answered.into_iter().zip(["has 2 calls", "has 1 calls"]) {
            office.wait_printed("queue show desk", &["in call", left]);
            call.hang_up().unwrap();
        }
        office.wait_printed("queue show desk", &["in call", "has 0 calls"]);
        ringing.ask("hangup").unwrap();
        let (active, mut log) = (office.active(), String::new());
        let waited = wait_until("three ends", TIMEOUT, || {
            log = pbxctl(&office.hosts, active, &["records", "queue_log"])?.output;
            Ok(log.matches("|COMPLETE").count() == 3)
        });
        assert!(waited.is_ok(), "{log}");
        let of = |event: &str| {
            let lines = log.lines().map(|it| it.split('|').collect::<Vec<_>>());
            let mut lines: Vec<_> = lines.filter(|it| it[4].starts_with(event)).collect();
            lines.sort_by_key(|it| it[1]);
            lines
                .iter()
                .map(|it| (it[1], it[5]))
                .unzip::<_, _, Vec<_>, Vec<_>>()
        };
        for event in ["CONNECT", "COMPLETE"] {
            let (ids, waits) = of(event);
            assert_eq!(ids, of("ENTERQUEUE").0, "{log}");
            let is_whole = |wait: &&str| wait.parse::<u64>().unwrap() >= WAIT.as_secs();
            assert!(waits.iter().all(is_whole), "{log}");
        }
    }
}
