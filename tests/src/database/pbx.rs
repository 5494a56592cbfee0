//! The office of `examples/database.yaml` on three bare hosts, with its database, a provider and the agent's phone.

use std::net::SocketAddrV4;
use std::time::Duration;

use anyhow::{Context, Result};
use pbx_crds::report::Problem;

use super::{Database, Engine, Files, append, share_tables, trunk_row};
use crate::bare_hosts::{BareHosts, BareSettings, PBX, VIP, phone_section};
use crate::call::{Call, Caller};
use crate::cluster::wait_until;
use crate::netns::{Host, Lan};
use crate::phone::Phone;
use crate::provider::Provider;
use crate::troubles::flood::flood;

/// Enough for Asterisk's start on a busy machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_mins(1);
/// Three of them with 10,000 endpoints each need longer.
pub const LONG_TIMEOUT: Duration = Duration::from_mins(5);
const HOSTS: u8 = 3;
/// The tests' own phones know no password. 200 is an extension of the table.
const ROWS: &str = "update ps_endpoints set auth = null; insert into extensions values ('office', '200', 1, 'Dial', 'PJSIP/101');";

/// What is in the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tables {
    /// What the example has there.
    OfExample,
    /// Also the contacts, the trunk and a part of the dialplan.
    All,
}

/// The cluster and all around it.
#[derive(Debug)]
pub struct RealtimePbx {
    /// Its server.
    pub database: Database,
    /// Where the trunk of [`Tables::All`] registers.
    pub provider: Provider,
    /// The phone 101, which is not registered yet.
    pub agent: Phone,
    /// Asterisk's files.
    pub files: Files,
    /// The nodes.
    pub hosts: BareHosts,
}

impl RealtimePbx {
    /// Returns with a healthy cluster. `name` (at most 8 bytes) must be unique to the caller.
    pub fn start(name: &str, engine: Engine, tables: Tables) -> Result<Self> {
        Self::start_with(name, engine, tables, |_, _, _| Ok(()))
    }

    /// Like `start`, with changes of the rows, Asterisk's files or the sidecars' settings.
    pub fn start_with(
        name: &str,
        engine: Engine,
        tables: Tables,
        change: impl FnOnce(&Database, &mut Files, &mut BareSettings) -> Result<()>,
    ) -> Result<Self> {
        let [a, b, c, _] = VIP.octets();
        let lan = Lan::create(name, [a, b, c, 0].into(), HOSTS + 3)?;
        let [desk, outside, server] = [0, 1, 2].map(|at| &lan.hosts()[usize::from(HOSTS) + at]);
        let database = Database::start(engine, server)?;
        database.sql(&(trunk_row(&outside.address.to_string()) + ROWS))?;
        let mut files = database.files()?;
        let pjsip = files["pjsip.conf"].replace("0.0.0.0", &VIP.to_string());
        let tcp = format!("[tcp]\ntype = transport\nprotocol = tcp\nbind = {PBX}\n");
        files.insert(
            "pjsip.conf".into(),
            pjsip + &tcp + &phone_section("door", ""),
        );
        if tables == Tables::All {
            share_tables(&mut files);
            append(&mut files, "extensions.conf", "switch => Realtime\n");
        }
        let mut settings = BareSettings::plain(name, HOSTS);
        (settings.has_vip, settings.calls.recover) = (true, true);
        change(&database, &mut files, &mut settings)?;
        settings.files = files.clone().into_iter().collect();
        let pbx = Self {
            provider: Provider::start(outside)?,
            agent: Phone::start(&desk.path(), desk.address, "101")?,
            hosts: BareHosts::start_on(lan, settings)?,
            database,
            files,
        };
        pbx.hosts.wait_healthy(LONG_TIMEOUT)?;
        Ok(pbx)
    }

    /// The host of the phones.
    pub fn desk(&self) -> &Host {
        self.hosts.host(HOSTS.into())
    }

    /// Calls from the phone 100, with audio.
    pub fn dial(&self, extension: &str) -> Result<Call> {
        self.dial_at(PBX, extension)
    }

    fn dial_at(&self, target: SocketAddrV4, extension: &str) -> Result<Call> {
        let caller = Caller {
            number: "100".into(),
            ..Caller::default()
        };
        let desk = self.desk();
        Call::begin_with_audio_as(caller, &desk.path(), desk.address, target, extension)
    }

    /// Waits until a call to `extension` is answered, and hangs up.
    pub fn wait_answered(&self, extension: &str, limit: Duration) -> Result<()> {
        self.wait_answered_at(PBX, extension, limit)
    }

    /// The same at another Asterisk.
    pub fn wait_answered_at(
        &self,
        target: SocketAddrV4,
        extension: &str,
        limit: Duration,
    ) -> Result<()> {
        wait_until(&format!("an answer of {extension}"), limit, || {
            Ok(self
                .dial_at(target, extension)
                .and_then(Call::hang_up)
                .is_ok())
        })
    }

    /// [Floods](flood) the active's Asterisk.
    pub fn keep_requests_waiting(&self, count: usize, time: Duration) -> Result<()> {
        flood(self.desk(), PBX, count, time)
    }

    /// Waits for a node's problem of this reason, with `text` in its message.
    pub fn wait_problem(&self, node: usize, reason: &str, text: &str) -> Result<Problem> {
        let mut last = None;
        let waited = wait_until(reason, WAIT_TIMEOUT, || {
            last = self.hosts.report(node).ok().and_then(|it| it.problem);
            Ok(last
                .as_ref()
                .is_some_and(|it| it.reason == reason && it.message.contains(text)))
        });
        waited.with_context(|| format!("wanted {text:?}, and it says {last:?}"))?;
        last.context("there is a problem")
    }

    /// The process ID of each node's Asterisk.
    pub fn asterisks(&self) -> Result<Vec<u32>> {
        let pid = |node| Ok(self.hosts.asterisk(node)?.pid);
        (0..self.hosts.count()).map(pid).collect()
    }
}
