//! Reloads the dialplan through the socket of `asterisk -r`.
//!
//! Asterisk reloads in the thread that asks for it, and one of AMI may not read `DB()`, `FILE()` or `SHELL()` (`handle_tcptls_connection` in main/tcptls.c).
//! So after a reload by AMI, the globals, includes and extensions that have such a function are empty.

use std::io;
use std::os::fd::AsRawFd as _;

use tokio::io::{AsyncWriteExt as _, copy, sink};
use tokio::net::UnixStream;
use tokio::task::spawn_blocking;

use crate::BuiltConfig;
use crate::ami_client::{Ami, AmiError};
use crate::local_files::root::Root;
use crate::reloads::UnderWay;

/// A reload of the dialplan removes it.
const WITNESS: &str = "pbx-ha-reload";

impl BuiltConfig {
    /// Runs a `command` that reloads the dialplan, and returns whether it has. The console does not tell that another reload was under way.
    pub(crate) async fn reload_at_console(
        &self,
        ami: &Ami,
        command: &str,
    ) -> Result<bool, AmiError> {
        let place = [("Context", WITNESS), ("Extension", "s")];
        let step = [
            ("Priority", "1"),
            ("Application", "NoOp"),
            ("Replace", "yes"),
        ];
        match ami
            .action("DialplanExtensionAdd", &[&place[..], &step].concat())
            .await
        {
            Err(AmiError::Refused { .. }) => return Ok(false),
            added => added?,
        };
        let settings = ami.command("core show settings").await?;
        let folder = settings
            .iter()
            .find_map(|it| it.trim().strip_prefix("Run/Sockets directory:"));
        let socket = format!("{}/asterisk.ctl", folder.unwrap_or("/run/asterisk").trim());
        let _under_way = UnderWay::begin();
        if let Err(error) = self.run_command(socket, command).await {
            tracing::warn!(%error, "cannot reach Asterisk's console, without which a reload leaves lines with DB() empty: give the sidecar's user access to asterisk.ctl");
        }
        match ami.action("ShowDialPlan", &place).await {
            Err(AmiError::Refused { .. }) => Ok(true),
            listed => listed.map(|_| false),
        }
    }

    async fn run_command(&self, socket: String, command: &str) -> io::Result<()> {
        let guard_socket = self.guard_socket.clone();
        let opened = spawn_blocking(move || -> io::Result<_> {
            let root = Root::of_guard(&guard_socket).ok_or(io::ErrorKind::NotConnected)?;
            Ok(root.path_of(&socket)?)
        });
        let socket = opened.await??;
        let mut stream =
            UnixStream::connect(format!("/proc/self/fd/{}", socket.as_raw_fd())).await?;
        stream
            .write_all(format!("cli quit after {command}\0").as_bytes())
            .await?;
        copy(&mut stream, &mut sink()).await.map(drop)
    }
}
