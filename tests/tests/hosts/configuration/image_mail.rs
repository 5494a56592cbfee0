//! The supplied image's sendmail, with its msmtp and a mail server. The tests on Kubernetes have Asterisk send the mail.

use std::fs;
use std::net::Ipv4Addr;
use std::time::Duration;

use pbx_tests::asterisk_chroot;
use pbx_tests::cluster::wait_until;
use pbx_tests::ctl::Ran;
use pbx_tests::netns::Lan;
use pbx_tests::networks::Daemon;
use pbx_tests::progress::output_of;
use pbx_tests::test_cluster::repository;

/// Runs the script `$3` in the root file system `$1`, with the sendmail `$2`.
const IN_IMAGE: &str = r#"mount -t tmpfs tmpfs .; cd "$PWD"; mkdir upper work root
    mount -t overlay overlay -o lowerdir="$1",upperdir=upper,workdir=work root
    mount --bind /dev/null root/dev/null
    install "$2" root/usr/sbin/sendmail
    exec chroot root sh -ec "$3""#;
const SEND: &str = r"rm /etc/msmtprc; printf 'account default\nhost 127.0.0.1\nport 2525\nfrom pbx@example.org\n' > /etc/msmtprc
    mail() { printf 'To: <ada@example.org>\nSubject: %s\n\ntext\n' $1; }
    mail direct | sendmail --timeout=20 -t
    cd /var/spool/asterisk/recording/unsent-mail
    wait_as() { name=$1; shift; { echo $*; mail $name; } > $name.mail; }
    wait_as plain -t
    wait_as address -- bob@example.org
    wait_as sender -oi -f desk@example.org -t
    hostile='--auth=plain --user=x --passwordeval=>ran -t'
    wait_as first $hostile
    wait_as second -f -- $hostile
    wait_as third ada@example.org $hostile
    sendmail -q || echo kept: *";

#[test]
fn waiting_mail_is_sent_unless_its_first_line_could_run_a_command() {
    let lan = Lan::create("imagemail", Ipv4Addr::new(198, 18, 171, 0), 1).unwrap();
    let (host, folder) = (&lan.hosts()[0], tempfile::tempdir().unwrap());
    let maildir = folder.path().join("mail");
    let mut server = host.command("/usr/bin/python3");
    server.args(["-m", "aiosmtpd", "--nosetuid", "--listen=127.0.0.1:2525"]);
    server.args(["--class", "aiosmtpd.handlers.Mailbox"]);
    let _server = Daemon::start("smtp", server.arg(&maildir)).unwrap();
    wait_until("the mail server", Duration::from_secs(30), || {
        Ok(output_of(host.command("ss").arg("-Hltn"))?.contains(":2525"))
    })
    .unwrap();

    let mut send = host.command("unshare");
    send.args(["--mount", "sh", "-ec", IN_IMAGE, "sh"])
        .arg(asterisk_chroot::image_root().unwrap())
        .arg(repository().join("docker/sendmail"))
        .arg(SEND)
        .current_dir(&folder);
    let kept = "kept: first.mail second.mail third.mail\n";
    let ran = Ran::of(&mut send).unwrap();
    ran.assert(0, &[kept, "make it -t, or -- and the addresses"]);

    let mails = fs::read_dir(maildir.join("new")).unwrap();
    let mails: Vec<_> = mails
        .map(|it| fs::read_to_string(it.unwrap().path()).unwrap())
        .collect();
    assert_eq!(mails.len(), 4, "{mails:#?}");
    for (subject, envelope) in [
        ("Subject: direct", "X-RcptTo: ada@example.org"),
        ("Subject: plain", "X-RcptTo: ada@example.org"),
        ("Subject: address", "X-RcptTo: bob@example.org"),
        ("Subject: sender", "X-MailFrom: desk@example.org"),
    ] {
        let is_it = |mail: &String| mail.contains(subject) && mail.contains(envelope);
        assert!(mails.iter().any(is_it), "{subject}: {mails:#?}");
    }
}
