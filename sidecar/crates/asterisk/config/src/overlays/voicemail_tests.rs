//! How voicemail.conf is built, and when a PIN that was changed by phone is kept.

use super::*;

const MAILBOX: &str = "[general]\nformat=wav\n[default]\n100 => 1111,Anna\n";
const CHANGED: &str = "[general]\npassword = 2468\n";

fn built(list: &[(&str, &str)]) -> Files {
    let file = |(name, text): &(&str, &str)| ((*name).to_owned(), text.as_bytes().to_vec());
    let mut files = list.iter().map(file).collect();
    overlay(&mut files);
    files
}

fn built_option(list: &[(&str, &str)], name: &str) -> Option<String> {
    option(&load(&built(list))?.0, name).map(str::to_owned)
}

fn verdict(list: &[(&str, &str)], mailbox: &str, text: &str) -> Option<PinVerdict> {
    let pins = ConfiguredPins::read(&built(list)).unwrap();
    Some(pins.evaluate(Path::new(mailbox), text.as_bytes())?.1)
}

fn recorded(list: &[(&str, &str)], mailbox: &str) -> String {
    match verdict(list, mailbox, CHANGED) {
        Some(PinVerdict::Append(comment)) => format!("{CHANGED}{comment}"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn pins_are_saved_in_the_spool_whatever_the_files_say() {
    for text in [
        MAILBOX,
        "[default]\r\n100 => 1111,Anna",
        "[General]\nPasswordLocation = voicemail.conf\npasswordlocation = spooldir\n[default]\n100 => 1\n",
        "[general]\n#include /srv/mailboxes.conf\n",
    ] {
        let location = built_option(&[(VOICEMAIL_CONF, text)], LOCATION);
        assert_eq!(location.as_deref(), Some(SPOOLDIR), "{text}");
    }
    let files = built(&[
        (VOICEMAIL_CONF, "[default]\n#include boxes\n"),
        (USERS_CONF, "[general]\n#include boxes\n"),
        (
            "boxes",
            "100 => 1,A,,,passwordlocation=Voicemail.conf|tz=eu\n101 => 2\n",
        ),
    ]);
    assert_eq!(
        files["boxes"],
        b"100 => 1,A,,,passwordlocation=spooldir|tz=eu\n101 => 2\n"
    );
}

#[test]
fn files_that_need_nothing_stay_as_they_are() {
    assert!(built(&[]).is_empty());
    for text in [
        "[general]\n[zonemessages]\neu=Europe/Berlin|'vm-received'\n[default]\n",
        "[general]\npasswordlocation=spooldir\n[default]\n100 => 1\n",
        "[default\n100 => 1\n",
    ] {
        assert_eq!(
            built(&[(VOICEMAIL_CONF, text)])[VOICEMAIL_CONF],
            text.as_bytes()
        );
    }
}

#[test]
fn externpass_only_notifies_unless_mailboxes_come_from_elsewhere() {
    let text = "[general]\nexternpassnotify=/unused\nexternpass=/bin/a\\;b\n[default]\n100 => 1\n";
    let files = [(VOICEMAIL_CONF, text)];
    assert_eq!(built_option(&files, EXTERNPASS), None);
    assert_eq!(
        built_option(&files, EXTERNPASSNOTIFY).as_deref(),
        Some("/bin/a;b")
    );
    let realtime = [
        files[0],
        ("extconfig.conf", "[settings]\nvoicemail => odbc,pbx\n"),
    ];
    assert_eq!(built(&realtime)[VOICEMAIL_CONF], text.as_bytes());
    assert_eq!(ConfiguredPins::read(&built(&realtime)), None);
}

#[test]
fn changed_pin_is_kept_until_the_files_give_its_mailbox_another() {
    let secret = recorded(&[(VOICEMAIL_CONF, MAILBOX)], "default/100");
    for (boxes, expected) in [
        (
            "100 => 1111,Anna Berg,anna@example.com\n101 => 2222\n",
            PinVerdict::Keep,
        ),
        ("100 => 1111\n100 => 2222\n", PinVerdict::Keep),
        ("101 => 2222\n", PinVerdict::Orphaned),
        ("", PinVerdict::Orphaned),
        ("100 => 2222,Anna\n", PinVerdict::Remove),
        ("100 => -1111,Anna\n", PinVerdict::Remove),
    ] {
        let files = [
            (VOICEMAIL_CONF, "[default]\n#include vm/*.conf\n"),
            ("vm/a.conf", boxes),
        ];
        assert_eq!(
            verdict(&files, "default/100", &secret),
            Some(expected),
            "{boxes}"
        );
    }
}

#[test]
fn mailbox_of_users_conf_follows_its_vmsecret() {
    let files = |user| {
        [
            (VOICEMAIL_CONF, "[general]\nuserscontext=staff\n"),
            (USERS_CONF, user),
        ]
    };
    let secret = recorded(
        &files("[7]\nhasvoicemail=yes\nvmsecret=1\nsecret=a\n"),
        "staff/7",
    );
    let after = |user| verdict(&files(user), "staff/7", &secret);
    assert_eq!(
        after("[7]\nhasvoicemail=yes\nvmsecret=1\nsecret=b\n"),
        Some(PinVerdict::Keep)
    );
    assert_eq!(
        after("[7]\nhasvoicemail=yes\nvmsecret=2\nsecret=a\n"),
        Some(PinVerdict::Remove)
    );
}

#[test]
fn half_written_file_is_never_removed() {
    let files = [(VOICEMAIL_CONF, MAILBOX)];
    let secret = recorded(&files, "default/100");
    assert_eq!(verdict(&files, "default/100", "[general]\n"), None);
    let cut = &secret[..secret.len() - 9];
    let Some(PinVerdict::Append(comment)) = verdict(&files, "default/100", cut) else {
        panic!("the comment is not written again");
    };
    assert_eq!(
        verdict(&files, "default/100", &format!("{cut}{comment}")),
        Some(PinVerdict::Keep)
    );
}

#[test]
fn files_that_asterisk_refuses_and_mailboxes_from_elsewhere_lose_no_pin() {
    let (sample, other) = (
        include_str!("../samples/0.2.0/secret.conf"),
        "[default]\n101 => 1\n",
    );
    let broken = [(VOICEMAIL_CONF, other), (USERS_CONF, "[100\n")];
    assert_eq!(
        verdict(&broken, "default/100", sample),
        Some(PinVerdict::Keep)
    );
    let changed = "[general]\npassword = 2468\n";
    assert_eq!(
        verdict(&broken[..1], "default/100", changed),
        Some(PinVerdict::Keep)
    );
    for files in [
        &[][..],
        &[(VOICEMAIL_CONF, "[default]\n#include lost.conf\n")],
    ] {
        assert_eq!(ConfiguredPins::read(&built(files)), None, "{files:?}");
    }
}

#[test]
fn sample_of_format_1_is_read() {
    let sample = include_str!("../samples/0.2.0/secret.conf");
    let with = |text| verdict(&[(VOICEMAIL_CONF, text)], "default/100", sample);
    assert_eq!(with(MAILBOX), Some(PinVerdict::Keep));
    assert_eq!(with("[default]\n100 => 1112\n"), Some(PinVerdict::Remove));
}

#[test]
fn storage_of_messages_is_read_from_the_general_section() {
    for (options, storage) in [
        ("odbc_audio_on_disk = no", MessageStorage::Files),
        ("odbcstorage = office", MessageStorage::Database),
        ("odbc_audio_on_disk = yes", MessageStorage::AudioOnDisk),
    ] {
        let files = built(&[(VOICEMAIL_CONF, &format!("[general]\n{options}\n"))]);
        assert_eq!(MessageStorage::read(&files), storage, "{options}");
    }
}
