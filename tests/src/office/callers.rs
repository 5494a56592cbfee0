//! Client actions on bare hosts: the first client runs a phone, the second places calls. Extension 700 records a message for mailbox 100.

use std::net::SocketAddrV4;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::bare_hosts::{BareHosts, VIP};
use crate::call::Call;
use crate::cluster::wait_until;
use crate::phone::Phone;
use crate::test_cluster::SIP_PORT;

/// For modules.conf: Debian has three voicemail modules, which conflict with each other.
pub const ONE_VOICEMAIL: &str =
    "[modules]\nautoload=yes\nnoload=app_voicemail_imap.so\nnoload=app_voicemail_odbc.so\n";
/// For voicemail.conf: the mailbox.
pub const MAILBOX: &str = "[general]\nformat=wav\n[default]\n100 => 1234,Anna\n";
/// The mailbox's new messages, relative to the voicemail folder.
pub const INBOX: &str = "default/100/INBOX";
/// For Asterisk's console: writes 10,000 keys at once. A dialplan would flood Asterisk with events for that.
pub const TEN_THOUSAND_KEYS: &str = "database query \"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i+1 FROM n WHERE i<10000) \
                    INSERT OR REPLACE INTO astdb SELECT '/N/'||i, 'PJSIP/'||i FROM n\"";
/// Where phones call the active, if the hosts have a floating address.
pub const PBX: SocketAddrV4 = SocketAddrV4::new(VIP, SIP_PORT);
/// How long a caller speaks.
const SPOKEN: Duration = Duration::from_secs(1);
const ORIGINATED: Duration = Duration::from_secs(5);
const RECORDED: Duration = Duration::from_secs(40);

/// For pjsip.conf: a phone that can call and be called, with `more` in its endpoint.
pub fn phone_section(number: &str, more: &str) -> String {
    format!(
        "[{number}]\ntype=endpoint\ncontext=default\nallow=!all,ulaw\ndirect_media=no\naors={number}\n{more}\n\
         [{number}]\ntype=aor\nmax_contacts=1\n\n"
    )
}

impl BareHosts {
    /// Where a host's own Asterisk takes calls.
    pub fn sip(&self, index: usize) -> SocketAddrV4 {
        SocketAddrV4::new(self.host(index).address, SIP_PORT)
    }

    /// Phone 100, on the first client.
    pub fn phone(&self) -> Result<Phone> {
        let place = self.host(self.count());
        Phone::start(&place.path(), place.address, "100")
    }

    /// Calls an extension on a host, and hangs up as soon as the call is answered.
    pub fn dial(&self, index: usize, extension: &str) -> Result<()> {
        let caller = self.host(self.count() + 1);
        Call::begin(&caller.path(), caller.address, self.sip(index), extension)?.hang_up()
    }

    /// Has a host's Asterisk call its own extension, since a standby takes no other call. Returns the channel once that is answered.
    pub fn originate(&self, index: usize, extension: &str) -> Result<String> {
        let local = format!("Local/{extension}@default");
        self.console(
            index,
            &format!("channel originate {local} application Wait 3600"),
        )?;
        let mut answered = None;
        wait_until(&format!("{local} to answer"), ORIGINATED, || {
            let channels = self.console(index, "core show channels concise")?;
            let mut lines = channels.lines().filter(|line| line.contains("!Up!"));
            answered = lines.find_map(|line| {
                let (name, _) = line.split_once('!')?;
                (name.starts_with(&local) && name.ends_with(";1")).then(|| name.to_owned())
            });
            Ok(answered.is_some())
        })?;
        answered.context("no channel is up")
    }

    /// Like [`dial`](Self::dial), by [`originate`](Self::originate).
    pub fn dial_inside(&self, index: usize, extension: &str) -> Result<()> {
        let channel = self.originate(index, extension)?;
        self.console(index, &format!("channel request hangup {channel}"))
            .map(drop)
    }

    /// Calls an extension on a host, and returns after a second of audio.
    pub fn talk(&self, index: usize, extension: &str) -> Result<Call> {
        let caller = self.host(self.count() + 1);
        let call =
            Call::begin_with_audio(&caller.path(), caller.address, self.sip(index), extension)?;
        std::thread::sleep(SPOKEN);
        Ok(call)
    }

    /// Leaves a voicemail on a host; returns once the message `name` exists.
    pub fn leave_message(&self, index: usize, name: &str) -> Result<()> {
        self.talk(index, "700")?.hang_up()?;
        let text = self.voicemail(index).join(INBOX).join(name);
        wait_until("the message to be recorded", RECORDED, || Ok(text.exists()))
    }

    /// The mailbox as a host's Asterisk sees it: how many messages are new.
    pub fn new_messages(&self, index: usize) -> Result<String> {
        let printed = self.console(index, "voicemail show users for default")?;
        let mut lines = printed.lines();
        let line = lines.find(|line| line.contains("Anna"));
        let count = line.and_then(|line| line.split_whitespace().next_back());
        count
            .map(str::to_owned)
            .context("the mailbox is not listed")
    }
}
