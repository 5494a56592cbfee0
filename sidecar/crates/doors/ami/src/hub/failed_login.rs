//! A failed login, as logged for tools that ban addresses.

use std::net::IpAddr;

use pbx_syntax::ami::Frame;

/// Longer user names are truncated.
const NAME_LIMIT: usize = 80;

/// A client that failed to log in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedLogin {
    /// The client's address; `None` for a unix socket.
    pub address: Option<IpAddr>,
    /// The user name that the client gave, sanitised for the log.
    pub name: String,
}

impl FailedLogin {
    /// Logs the failed login. The shell calls this; the hub only reports it.
    pub(crate) fn log(&self) {
        if let Some(address) = self.address {
            pbx_support::log::failed_login(address, &self.name);
        } else {
            tracing::warn!(
                name = self.name,
                "a login at the AMI hub's unix socket failed"
            );
        }
    }

    pub(super) fn new(address: Option<IpAddr>, frame: &Frame<'_>) -> Self {
        let name = String::from_utf8_lossy(frame.get("Username").unwrap_or_default());
        Self::named(address, &name)
    }

    /// For a login without an AMI frame, such as HTTP Basic.
    pub(crate) fn named(address: Option<IpAddr>, name: &str) -> Self {
        // fail2ban's filter would take all up to a colon for the line's source, and the name's rest for its message.
        let is_plain = |letter: &char| !letter.is_control() && !"':".contains(*letter);
        Self {
            address: address.map(|address| address.to_canonical()),
            name: name.chars().filter(is_plain).take(NAME_LIMIT).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_and_address_are_fit_for_a_line_that_fail2ban_reads() {
        let login = FailedLogin::named("::ffff:192.0.2.7".parse().ok(), "de'sk:\u{1b}");
        assert_eq!(
            (login.address, &*login.name),
            ("192.0.2.7".parse().ok(), "desk")
        );
    }
}
