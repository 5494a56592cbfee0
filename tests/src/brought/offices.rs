//! Three offices, written for a plain Asterisk. Their files lie among those of Debian's package.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::process::Command;

use anyhow::Result;

use crate::progress::output_of;

/// By their absolute paths.
pub type Files = BTreeMap<String, Vec<u8>>;

const PJSIP: &str = "/etc/asterisk/pjsip.conf";
const SCRIPT: &str = "/var/lib/asterisk/agi-bin/open.agi";
const DIALPLAN: &str = "[office]
exten => 100,1,Answer()\n same => n,Echo()
exten => 300,1,Answer()\n same => n,VoiceMailMain(100@default,s)
exten => script,1,AGI(/bin/sh,/var/lib/asterisk/agi-bin/open.agi)\n same => n,GotoIf($[\"${OPEN}\" = \"2\"]?100,1)\n same => n,Busy()
";
const PROMPT: &str = "exten => prompt,1,Playback(bonjour,noanswer)\n same => n,GotoIf($[${PLAYBACKSTATUS} = SUCCESS]?100,1)\n same => n,Busy()\n";
const PHONES: &str =
    "[udp]\ntype=transport\nbind=0.0.0.0\n[anonymous]\ntype=endpoint\ncontext=office\nallow=ulaw\n";
/// Its owner removes this line, and so changes acl.conf too in Asterisk's copy.
const OF_PHONES: &str = "acl=phones\n";
/// The end of Asterisk's own sample.
const MODULES: &str = "[modules]\nautoload=yes\nnoload = res_hep.so\nnoload = res_hep_pjsip.so\nnoload = res_hep_rtcp.so\n";

/// What differs between the machines for which an office is written.
#[derive(Clone, Debug)]
pub struct Places {
    /// The address that its rules admit.
    pub friend: Ipv4Addr,
    /// The folder of its certificate.
    pub keys: &'static str,
    /// That of the sounds.
    pub sounds: &'static str,
}

impl Places {
    /// With Debian's Asterisk and certbot.
    pub fn of_server(friend: Ipv4Addr) -> Self {
        Self {
            friend,
            keys: "/etc/letsencrypt/live/pbx",
            sounds: "/usr/share/asterisk/sounds",
        }
    }
}

/// Each has a mailbox, a queue and a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Office {
    /// Nothing else.
    Small,
    /// It admits known senders only, and has TLS, browsers, ARI and AMI.
    Hosted,
    /// With the modules.conf of Asterisk's sample, and French prompts.
    Container,
}

impl Office {
    /// Its files in the morning.
    pub fn files(self, places: &Places) -> Result<Files> {
        let Places { friend, keys, .. } = places;
        let mut files = vec![
            ("extensions.conf", self.dialplan()),
            ("pjsip.conf", PHONES.into()),
            (
                "voicemail.conf",
                "[general]\n[default]\n100 => 1234,Ann\n".into(),
            ),
            ("queues.conf", "[desk]\nstrategy=ringall\n".into()),
        ];
        let (rules, tls) = (
            format!("deny=0.0.0.0/0.0.0.0\npermit={friend}/255.255.255.255\n"),
            format!(
                "tlsenable=yes\ntlscertfile={keys}/fullchain.pem\ntlsprivatekey={keys}/privkey.pem\n"
            ),
        );
        files.extend(match self {
            Self::Small => vec![],
            Self::Hosted => vec![
                ("pjsip.conf", format!(
                    "{PHONES}{OF_PHONES}[tls]\ntype=transport\nprotocol=tls\nmethod=tlsv1_2\nbind=0.0.0.0\ncert_file={keys}/fullchain.pem\npriv_key_file={keys}/privkey.pem\n\
                     [ws]\ntype=transport\nprotocol=wss\nbind=0.0.0.0\n[known]\ntype=acl\nacl=office\n"
                )),
                ("acl.conf", format!("[office]\n{rules}[phones]\n{rules}")),
                ("http.conf", format!("[general]\nenabled=yes\nbindaddr=0.0.0.0\ntlsbindaddr=0.0.0.0:8089\n{tls}")),
                ("ari.conf", "[general]\nenabled=yes\n[bot]\ntype=user\npassword=s\n".into()),
                ("manager.conf", format!("[general]\nenabled=yes\nbindaddr=0.0.0.0\n{tls}[crm]\nsecret=s\nread=call\nwrite=call\n{rules}")),
            ],
            Self::Container => vec![
                ("modules.conf", MODULES.into()),
                ("pjsip.conf", format!("{PHONES}language=fr\n")),
            ],
        });
        let files = files
            .into_iter()
            .map(|(name, text)| (format!("/etc/asterisk/{name}"), text.into()));
        let mut files: Files = files.collect();
        files.extend(self.that_change(places, 1)?);
        if self == Self::Container {
            files.insert(
                format!("{}/fr/bonjour.ulaw", places.sounds),
                vec![0x7f; 800],
            );
        }
        Ok(files)
    }

    /// Those that its owner and certbot change during the day.
    pub(super) fn changes(self, places: &Places) -> Result<Files> {
        let mut files = self.that_change(places, 2)?;
        let phones = String::from_utf8(self.files(places)?.remove(PJSIP).unwrap_or_default())?;
        files.insert(PJSIP.into(), phones.replace(OF_PHONES, "").into());
        let edited = self.dialplan() + "exten => edit,1,Goto(100,1)\n";
        files.insert("/etc/asterisk/extensions.conf".into(), edited.into());
        Ok(files)
    }

    fn dialplan(self) -> String {
        DIALPLAN.to_owned() + if self == Self::Container { PROMPT } else { "" }
    }

    fn that_change(self, places: &Places, version: u32) -> Result<Files> {
        let script = format!(
            "while read -r line && [ -n \"$line\" ]; do :; done\necho SET VARIABLE OPEN {version}\nread -r line\n"
        );
        let mut files = Files::from([(SCRIPT.into(), script.into())]);
        if self == Self::Hosted {
            let folder = tempfile::tempdir()?;
            let request = format!(
                "req -x509 -newkey rsa:2048 -nodes -keyout privkey.pem -out fullchain.pem -subj /CN=pbx{version}"
            );
            output_of(
                Command::new("openssl")
                    .args(request.split(' '))
                    .current_dir(&folder),
            )?;
            for name in ["fullchain.pem", "privkey.pem"] {
                files.insert(
                    format!("{}/{name}", places.keys),
                    fs::read(folder.path().join(name))?,
                );
            }
        }
        Ok(files)
    }

    /// Some answers of a plain Asterisk in the evening.
    pub(super) fn expected(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::Small => &[
                ("friend calls edit", "answered"),
                ("friend calls script", "answered"),
                ("PIN", "2468"),
                ("agent", "true"),
            ],
            Self::Container => &[
                ("friend calls edit", "answered"),
                ("friend calls prompt", "answered"),
                ("PIN", "2468"),
            ],
            Self::Hosted => &[
                ("friend calls edit", "answered"),
                ("stranger calls 100", "403"),
                ("friend's browser", "200"),
                ("stranger's browser", "403"),
                ("friend's AMI", "Success"),
                ("friend's AMI over TLS", "Success"),
                ("stranger's AMI", "Error"),
                ("stranger's ARI over TLS", "200"),
                ("certificate at 5061", "pbx2"),
                ("certificate at 8089", "pbx2"),
            ],
        }
    }
}
