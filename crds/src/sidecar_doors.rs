//! The doors in a sidecar's file: a section that is left out is a door that is shut.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::doors::AddressRules;

/// Interfaces for clients. HTTP is always there (`http` of the file).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct DoorsConfig {
    /// File with the token that actions and SysAdm's clients need; read again when it changes. Left out: no actions over TCP.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
    /// Certificate and key of the TLS ports; read again when they change. Default for `ami`: those of manager.conf; for `webrtc` and `ari`: of http.conf.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsFiles>,
    /// Further HTTP settings.
    pub http: HttpDoor,
    /// HAAst's socket.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub haast: Option<HaastDoor>,
    /// Heartbeat's client API.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub heartbeat: Option<HeartbeatDoor>,
    /// SysAdm's events.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sysadm: Option<SysadmDoor>,
    /// Droonga's system.status.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub droonga: Option<DroongaDoor>,
    /// The AMI hub.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ami: Option<AmiDoor>,
    /// WebRTC phones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub webrtc: Option<WebrtcDoor>,
    /// ARI.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ari: Option<AriDoor>,
    /// The address to which those two apply the rules of ari.conf and http.conf.
    #[serde(skip_serializing_if = "AddressRules::is_default")]
    pub address_rules: AddressRules,
}

impl DoorsConfig {
    /// Whether the AMI hub has users beside those of manager.conf.
    pub fn has_ami_users(&self) -> bool {
        self.ami.as_ref().is_some_and(|it| it.users_file.is_some())
    }

    /// Whether ARI is served: by its own door, as a path of `webrtc`, or where http.conf says.
    pub fn has_ari(&self) -> bool {
        let mut paths = self.webrtc.iter().flat_map(|it| &it.paths);
        self.ari.is_some() || self.follows_files() || paths.any(|it| it.ends_with("/ari"))
    }

    /// `webrtc`, if it has addresses of its own.
    pub fn own_webrtc(&self) -> Option<&WebrtcDoor> {
        (self.webrtc.as_ref()).filter(|it| it.listen.or(it.tls_listen).is_some())
    }

    /// Whether the sidecar listens where http.conf says, and for AMI over TLS where manager.conf says.
    pub fn follows_files(&self) -> bool {
        self.webrtc.is_some() && self.own_webrtc().is_none()
    }
}

/// PEM files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TlsFiles {
    /// The certificate, and those up to its authority.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

/// HTTP beside its plain port.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct HttpDoor {
    /// Where the same is served over TLS.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_listen: Option<SocketAddr>,
    /// All but probes and metrics needs a token, and TLS or loopback.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub require_token: bool,
}

/// HAAst's socket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct HaastDoor {
    /// Path of the unix socket.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub socket: Option<PathBuf>,
    /// Where the same is served over TLS, to clients with the token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listen: Option<SocketAddr>,
}

/// Heartbeat's client API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct HeartbeatDoor {
    /// Path of the unix socket; the clients look for it at /run/heartbeat/register.
    pub socket: PathBuf,
    /// The users and groups that may use each name. A name that is not listed is for the sidecar's own user and root; anyone may read without a name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub apiauth: Vec<ApiAuth>,
}

/// The users and groups that may sign on to Heartbeat's client API under a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ApiAuth {
    /// The client's name; `default` for all that are not listed, `anon` for clients without a name.
    pub name: String,
    /// Numbers of users.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub uids: Vec<u32>,
    /// Numbers of groups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gids: Vec<u32>,
}

/// SysAdm's events, at `/sysadm` of HTTP.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct SysadmDoor {
    /// Folders whose file systems are told as storage. Default: those of the record and of Asterisk's configuration.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub storage: Vec<PathBuf>,
}

/// Droonga's system.status, at `/droonga/system/status` of HTTP and over Fluentd's forward protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct DroongaDoor {
    /// Where the forward protocol is served.
    pub listen: SocketAddr,
    /// The tag in the names of the nodes, `host:port/tag`.
    pub tag: String,
}

impl Default for DroongaDoor {
    fn default() -> Self {
        Self {
            listen: SocketAddr::from(([0, 0, 0, 0], 10031)),
            tag: "droonga".into(),
        }
    }
}

/// The AMI hub.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct AmiDoor {
    /// Where it listens. Default with `asterisk.managedDir`: where manager.conf says.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listen: Option<SocketAddr>,
    /// An address of manager.conf or http.conf counts here even if it does not single out a server: `0.0.0.0`, `::` or a floating one. Otherwise loopback takes
    /// its place, since this server may lack the firewall of the one for which that was written.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub any_bindaddr: bool,
    /// Where it listens for TLS.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_listen: Option<SocketAddr>,
    /// Path of a unix socket.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub socket: Option<PathBuf>,
    /// Folder into which files with actions are moved, and where their answers are written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spool_dir: Option<PathBuf>,
    /// File that lists the users. Default: those of manager.conf.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users_file: Option<PathBuf>,
}

/// WebRTC phones: SIP over websocket, at `/ws`. Without `listen` and `tlsListen`: all that http.conf serves, at its addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct WebrtcDoor {
    /// Where it listens for `ws://`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listen: Option<SocketAddr>,
    /// Where it listens for `wss://`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_listen: Option<SocketAddr>,
    /// Further paths of Asterisk's HTTP server that are served there, each with all below it, such as `/ari`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<String>,
}

/// ARI, at `/ari`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct AriDoor {
    /// Where it listens for `http://` and `ws://`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listen: Option<SocketAddr>,
    /// Where it listens for `https://` and `wss://`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_listen: Option<SocketAddr>,
}
