//! The supplied image is a whole telephone system: mail, music, root certificates, bounded logs.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use pbx_tests::cluster::wait_until;
use pbx_tests::netns::Host;
use pbx_tests::networks::Daemon;
use pbx_tests::test_cluster::{create_namespace, is_healthy, remove_namespace};
use pbx_tests::watcher::Watcher;
use serde_json::{Value, json};

use crate::support::test_cluster;

const NAMESPACE: &str = "pbx-image";
const TIMEOUT: Duration = Duration::from_mins(2);
const DIALPLAN: &str = "[default]\nexten => 200,1,Answer()\n same => n,VoiceMail(200@desk,s)\n\
                        exten => tone,1,Answer()\n same => n,PlayTones(440)\n same => n,Wait(3)\n\
                        exten => hold,1,Log(WARNING,holding)\n same => n,MusicOnHold()\n";
const VOICEMAIL: &str = "[general]\nformat=wav\nattach=yes\n[desk]\n200 => 4711,Ada,@misspelt | ada@example.org,,delete=yes\n";

fn objects(mail_server: Ipv4Addr) -> Value {
    let msmtprc = "account default\nhost $(PBXHA_MAIL_SERVER)\nport 2525\nfrom pbx@example.org\n";
    let spec = json!({
        "asterisk": {"config": {"configMap": "files", "secrets": ["mail"]}},
        "failover": {"keepalive": "250ms", "warntime": "1s", "deadtime": "3s"},
    });
    let files = json!({"extensions.conf": DIALPLAN, "voicemail.conf": VOICEMAIL, "pjsip.conf": "[udp]\ntype=transport\nbind=0.0.0.0:5060\n"});
    json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "files"}, "data": files},
        {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "mail"}, "stringData": {"msmtprc": msmtprc, "MAIL_SERVER": mail_server}},
        {"apiVersion": "pbxha.dev/v1alpha1", "kind": "PbxCluster", "metadata": {"name": "shop"}, "spec": spec},
    ]})
}

fn start_mail_server(machine: &Host, maildir: &Path) -> Daemon {
    let mut server = machine.command("/usr/bin/python3");
    server.args([
        "-m",
        "aiosmtpd",
        "--nosetuid",
        "--class",
        "aiosmtpd.handlers.Mailbox",
    ]);
    server.arg(format!("--listen={}:2525", machine.address));
    Daemon::start("smtp", server.arg(maildir)).unwrap()
}

fn assert_one_mail_with_the_message(maildir: &Path) {
    let mails = fs::read_dir(maildir.join("new")).unwrap();
    let mails: Vec<_> = mails
        .map(|it| fs::read_to_string(it.unwrap().path()).unwrap())
        .collect();
    assert_eq!(mails.len(), 1);
    assert!(
        mails[0].contains("X-RcptTo: ada@example.org")
            && mails[0].contains("msg0000.wav")
            && mails[0].len() > 20_000
    );
}

mod extended {
    use super::*;

    #[test]
    fn mail_waits_for_its_server_music_plays_and_logs_are_bounded() {
        let cluster = &test_cluster().cluster;
        remove_namespace(cluster, NAMESPACE).unwrap();
        create_namespace(cluster, NAMESPACE).unwrap();
        let machine = cluster.nodes()[0].host();
        let objects = objects(machine.address);
        let watcher = Watcher::start(cluster, NAMESPACE, "shop").unwrap();
        cluster
            .apply_text(&["--namespace", NAMESPACE], &objects.to_string())
            .unwrap();
        let view = watcher.wait_until("a healthy cluster", TIMEOUT, |it| is_healthy(&it.status));
        let active = view.unwrap().status.active.unwrap();
        let shell = |pod: &str, script: &str| {
            let script = format!(
                "cli() {{ asterisk -C /run/pbx-ha/config/current/asterisk.conf -rx \"$1\"; }}; {script}"
            );
            cluster.kubectl(&[
                "exec",
                pod,
                "--namespace",
                NAMESPACE,
                "--container=asterisk",
                "--",
                "sh",
                "-ec",
                &script,
            ])
        };
        let wait = |pod: &str, script: &str| {
            wait_until(script, TIMEOUT, || Ok(shell(pod, script).is_ok())).unwrap();
        };
        let wait_problem = |is_expected: bool| {
            let has_it = |lack: &String| lack.contains("mail could not be sent");
            let waited = watcher.wait_until("the status to tell of the mail", TIMEOUT, |view| {
                let mut nodes = view.status.nodes.iter().flat_map(|node| &node.asterisk);
                nodes.all(|it| {
                    it.missing.iter().any(has_it) == is_expected
                        && it.missing.len() == usize::from(is_expected)
                })
            });
            waited.unwrap();
        };
        shell(
            &active,
            "cli 'channel originate Local/200@default/n extension tone@default'",
        )
        .unwrap();

        shell(
            &active,
            "cd /var/spool/asterisk; test -w tmp -a -w outgoing",
        )
        .unwrap();
        let older_zone = "cli 'dialplan eval function STRFTIME(1909137600,US/Eastern,%H:%M)'";
        assert!(shell(&active, older_zone).unwrap().contains("08:00"));
        shell(&active, "grep -q 'BEGIN CERTIFICATE' /etc/ssl/certs/ca-certificates.crt; cli 'moh show files' | grep -q File").unwrap();
        shell(
            &active,
            "head -c 8000 /dev/zero > /var/lib/asterisk/moh/tune.ulaw",
        )
        .unwrap();
        for pod in ["shop-0", "shop-1"] {
            wait(pod, "cli 'moh show files' | grep -q tune");
        }
        shell(&active, "truncate --size 9M /var/log/asterisk/messages.log").unwrap();
        wait(
            &active,
            "cd /var/log/asterisk; test -e messages.log.1; test -e messages.log",
        );
        shell(
            &active,
            "cli 'channel originate Local/hold@default application Wait 1'",
        )
        .unwrap();
        wait(&active, "grep -q holding /var/log/asterisk/messages.log");
        let log = cluster
            .kubectl(&[
                "logs",
                &active,
                "--namespace",
                NAMESPACE,
                "--container=asterisk",
            ])
            .unwrap();
        assert!(log.contains("holding") && !log.contains('\u{1b}'), "{log}");

        wait_problem(true);
        let folder = tempfile::tempdir().unwrap();
        let maildir = folder.path().join("mail");
        let _server = start_mail_server(&machine, &maildir);
        let queue = "cd /var/spool/asterisk/recording/unsent-mail";
        wait(
            &active,
            &format!("{queue}; test \"$(head -qn1 *)\" = '-- @misspelt'"),
        );
        shell(&active, &format!("{queue}; rm *")).unwrap();
        wait_problem(false);
        assert_one_mail_with_the_message(&maildir);
        remove_namespace(cluster, NAMESPACE).unwrap();
    }
}
