//! The cluster of this server, known from its sidecar's file. The other servers are reached through this one's sidecar, on its encrypted streams.

use std::fs;
#[cfg(not(target_os = "linux"))]
use std::fs::read_to_string as read_text;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, anyhow, bail, ensure};
use pbx_api::token::{LOCAL_TOKEN_FILE, read_token};
use pbx_crds::shared_settings::accepted_copy_of;
use pbx_crds::sidecar_config::SidecarConfig;
#[cfg(target_os = "linux")]
use pbx_support::text::read as read_text;

use crate::options::Options;
use crate::sidecar::{Refusal, Sidecar};

/// Where the sidecar looks for its file.
pub const DEFAULT_FILE: &str = "/etc/pbx-ha/sidecar.yaml";

/// This server.
pub struct Server {
    /// The sidecar's file.
    pub path: PathBuf,
    pub config: SidecarConfig,
    /// This server's name among the nodes.
    pub node: String,
}

impl Server {
    pub(super) fn read(options: &Options) -> Result<Self> {
        let path = options
            .config
            .clone()
            .unwrap_or_else(|| DEFAULT_FILE.into());
        // Beside a file with a mistake the sidecar runs with its accepted copy, and its status names the mistake.
        let (config, node) = match Self::parse(&path) {
            Err(error) if path.exists() => {
                Self::parse(&accepted_copy_of(&path)).map_err(|_| error)?
            }
            parsed => parsed?,
        };
        if let Some(name) = &options.pbx {
            ensure!(
                *name == config.cluster,
                "this server belongs to {}, not to {name}",
                config.cluster
            );
        }
        Ok(Self { path, config, node })
    }

    /// With the server's name.
    fn parse(path: &Path) -> Result<(SidecarConfig, String)> {
        let shown = path.display();
        let text = match read_text(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                bail!(
                    "there is no {shown}: set this server up with pbxctl init, or name the file with --config; for Kubernetes use kubectl pbx"
                )
            }
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                bail!("{shown} is not in UTF-8: save it as UTF-8")
            }
            text => text.with_context(|| format!("cannot read {shown}: run this as root"))?,
        };
        let config = SidecarConfig::parse(&text)
            .map_err(|found| anyhow!(found.join("; ")))
            .with_context(|| format!("{shown} is wrong (pbx-sidecar check says what to change)"))?;
        let node = config
            .node
            .clone()
            .with_context(|| format!("{shown} has no node: add this server's name"))?;
        Ok((config, node))
    }

    /// Falls back to the node's own HTTP port, if that is open, while this server's sidecar is stopped, or either runs a release that forwards nothing.
    pub(super) fn sidecar(&self, node: &str) -> Result<Sidecar> {
        match self.local_route(node) {
            Err(error)
                if !self.config.doors.http.require_token
                    && Refusal::reason_of(&error) != Some("NodeUnreachable") =>
            {
                let address = SocketAddr::new(self.address_of(node)?, self.config.http.port());
                Ok(Sidecar::new(node, format!("http://{address}")))
            }
            route => route,
        }
    }

    /// This server's sidecar, or that of `node` by way of it, with a token for reading if the user has one. Asterisk's user may have taken the port.
    pub fn local_route(&self, node: &str) -> Result<Sidecar> {
        // The name may be from the answer of whoever has that port, and becomes a part of the path that gets the token.
        ensure!(
            node == self.node || self.config.nodes.iter().any(|it| it.name == node),
            "{} has no node {node}. If you have not named it, see who listens at the sidecar's port, by ss -ltnp",
            self.path.display()
        );
        let mut address = self.config.http;
        match address.ip() {
            ip if ip.is_loopback() => {}
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => address.set_ip(Ipv6Addr::LOCALHOST.into()),
            _ => address.set_ip(Ipv4Addr::LOCALHOST.into()),
        }
        let token = self
            .token()
            .ok()
            .map(|token| read_token(token.as_bytes()))
            .or_else(|| self.local_token())
            .or_else(super::read_token_of_environment);
        let client = |node, url| Sidecar::new(node, url).with_token(token.clone());
        if node == self.node {
            return Ok(client(node, format!("http://{address}")));
        }
        let url = format!("http://{address}/v1/nodes/{node}");
        match client(&self.node, url.clone()).bytes("/v1/jobs") {
            Ok(_) => Ok(client(node, url)),
            Err(error) if Refusal::reason_of(&error) == Some("NodeUnreachable") => Err(error),
            Err(error) if Refusal::reason_of(&error).is_none() => Err(error).context(format!(
                "start this server's sidecar by `systemctl start pbx-ha-sidecar`, or run this command on {node}"
            )),
            Err(error) if Refusal::reason_of(&error) == Some(Refusal::UNAUTHORIZED) => Err(error),
            Err(error) => Err(error).context(format!("run this command on {node}")),
        }
    }

    /// With this one Asterisk's user, and so a GUI, can read and apply.
    fn local_token(&self) -> Option<String> {
        let mut options = fs::File::options();
        // That user could make it a link to a secret of the reader's, or a pipe.
        #[cfg(target_os = "linux")]
        {
            use rustix::fs::OFlags;
            let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
            std::os::unix::fs::OpenOptionsExt::custom_flags(&mut options, flags);
        }
        let path = self.config.record_dir.join(LOCAL_TOKEN_FILE);
        std::io::read_to_string(options.read(true).open(path).ok()?).ok()
    }

    pub fn token(&self) -> Result<String> {
        let path = self.config.doors.token_file.as_ref().with_context(|| {
            format!("{} has no doors.tokenFile: name a file with at least 16 random characters, the same on all servers", self.path.display())
        })?;
        let token = fs::read_to_string(path).with_context(|| {
            format!(
                "cannot read the token in {}: run this as root",
                path.display()
            )
        })?;
        Ok(token.trim().to_owned())
    }

    /// The address of `node` on its first link.
    pub fn address_of(&self, node: &str) -> Result<IpAddr> {
        let peer = self.config.nodes.iter().find(|peer| peer.name == node);
        let address = peer.and_then(|peer| {
            peer.address
                .or(peer.addresses.first().map(|link| link.address))
        });
        Ok(address
            .with_context(|| format!("{} has no address of {node}", self.path.display()))?
            .ip())
    }

    pub fn command_on(&self, node: &str, words: &[&str], has_terminal: bool) -> Result<Command> {
        if node == self.node {
            let mut command = Command::new(words[0]);
            command.args(&words[1..]);
            return Ok(command);
        }
        // ssh hands its arguments to a shell.
        let quoted = words
            .iter()
            .map(|word| format!("'{}'", word.replace('\'', r"'\''")));
        let mut command = Command::new("ssh");
        command.args([
            "-o",
            "ConnectTimeout=5",
            if has_terminal {
                "-t"
            } else {
                "-oBatchMode=yes"
            },
        ]);
        command.arg(self.address_of(node)?.to_string()).args(quoted);
        Ok(command)
    }
}
