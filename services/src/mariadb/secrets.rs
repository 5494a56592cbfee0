//! What `init` prints, and `join` reads: format 1. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::accounts::is_password;

#[derive(Debug, PartialEq, Eq)]
pub struct Secrets {
    pub servers: Vec<IpAddr>,
    pub port: u16,
    pub password: String,
    pub runs_events: bool,
    /// In PEM.
    pub certificate: Vec<u8>,
    /// In PEM.
    pub key: Vec<u8>,
}

impl Secrets {
    pub fn fields(&self) -> [(&'static str, String); 7] {
        let servers: Vec<_> = self.servers.iter().map(ToString::to_string).collect();
        [
            ("format", "1".into()),
            ("servers", servers.join(" ")),
            ("port", self.port.to_string()),
            ("password", self.password.clone()),
            ("events", if self.runs_events { "on" } else { "off" }.into()),
            ("certificate", STANDARD.encode(&self.certificate)),
            ("key", STANDARD.encode(&self.key)),
        ]
    }

    pub fn parse(text: &str) -> Option<Self> {
        let lines = text.lines();
        let fields: BTreeMap<_, _> = lines.filter_map(|it| it.trim().split_once('=')).collect();
        let field = |name| fields.get(name).copied();
        field("format").filter(|it| *it == "1")?;
        let servers = field("servers")?.split_whitespace();
        Some(Self {
            servers: servers.map(|it| it.parse().ok()).collect::<Option<_>>()?,
            port: field("port")?.parse().ok()?,
            password: field("password").filter(|it| is_password(it))?.into(),
            runs_events: field("events") == Some("on"),
            certificate: STANDARD.decode(field("certificate")?).ok()?,
            key: STANDARD.decode(field("key")?).ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OF_RELEASE_0_3: &str = "format=1\nservers=192.0.2.11 2001:db8::12\nport=3306\npassword=0123456789abcdef0123456789abcdef\nevents=on\ncertificate=YQ==\nkey=Yg==\n";

    #[test]
    fn secrets_keep_their_form() {
        let secrets = Secrets::parse(OF_RELEASE_0_3).unwrap();
        assert_eq!(
            secrets
                .fields()
                .map(|(key, value)| format!("{key}={value}\n"))
                .concat(),
            OF_RELEASE_0_3
        );
        let from_windows = format!(
            "\u{feff}{}",
            OF_RELEASE_0_3.trim_end().replace('\n', "\r\n")
        );
        assert_eq!(
            Secrets::parse(&pbx_support::text::decode(from_windows.as_bytes()).unwrap()),
            Some(secrets)
        );
    }

    #[test]
    fn text_that_would_change_a_statement_is_refused() {
        for (good, bad) in [
            ("format=1", "format=2"),
            ("abcdef\n", "abcde'\n"),
            ("192.0.2.11", "%"),
            ("key=Yg==", ""),
        ] {
            assert_eq!(
                Secrets::parse(&OF_RELEASE_0_3.replace(good, bad)),
                None,
                "{bad}"
            );
        }
    }
}
