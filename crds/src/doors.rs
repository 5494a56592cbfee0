//! `spec.doors`: the interfaces by which other systems' clients read the cluster and ask for actions.

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Interfaces for other programs. HTTP, and the unix sockets in the folder /run/pbx-ha of Asterisk's container, are there by default; every
/// other port has to be switched on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.http) || !has(self.http.tlsPort) || has(self.tlsSecret)")
        .message("http.tlsPort needs a certificate: set tlsSecret, or remove http.tlsPort"),
    validation = Rule::new("!has(self.haast) || !has(self.haast.port) || (has(self.tlsSecret) && has(self.tokenSecret))")
        .message("haast.port needs TLS and a token: set tlsSecret and tokenSecret, or remove haast.port"),
    validation = Rule::new("!has(self.ari) || !has(self.webrtc) || !self.ari.enabled || !self.webrtc.enabled || (self.ari.port != self.webrtc.port && (!has(self.ari.tlsPort) || !has(self.webrtc.tlsPort) || self.ari.tlsPort != self.webrtc.tlsPort))")
        .message("ari and webrtc have the same port: choose another for one of them, such as ari.port 8090")
)]
pub struct DoorsSpec {
    /// Name of a Secret with the entry `token`. Clients have to show it for actions, and SysAdm's clients for everything. Read again when it
    /// changes. Default: the token that the operator has made, in the Secret NAME-heartbeat; with http.requireToken false SysAdm needs none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub token_secret: Option<String>,
    /// Name of a Secret of type kubernetes.io/tls for the TLS ports. Read again when it changes. Default for ami: the certificate of
    /// manager.conf; for webrtc and ari: that of http.conf.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub tls_secret: Option<String>,
    /// HTTP: status, events, metrics and actions on port 8081.
    #[serde(default)]
    pub http: HttpDoorSpec,
    /// HAAst's socket, /run/pbx-ha/haast.sock in the pod.
    #[serde(default)]
    pub haast: HaastDoorSpec,
    /// Heartbeat's client API, /run/pbx-ha/heartbeat/register in the pod.
    #[serde(default)]
    pub heartbeat: HeartbeatDoorSpec,
    /// SysAdm's events, a websocket at /sysadm of HTTP.
    #[serde(default)]
    pub sysadm: SysadmDoorSpec,
    /// Droonga's system.status, at /droonga/system/status of HTTP and over Fluentd's forward protocol.
    #[serde(default)]
    pub droonga: DroongaDoorSpec,
    /// AMI: any number of clients, which stay connected when the role moves.
    #[serde(default)]
    pub ami: AmiDoorSpec,
    /// WebRTC phones: SIP over websocket, at /ws of ports of its own.
    #[serde(default)]
    pub webrtc: WebrtcDoorSpec,
    /// ARI: the REST interface of the active's Asterisk, for the users of ari.conf.
    #[serde(default, skip_serializing_if = "AriDoorSpec::is_default")]
    pub ari: AriDoorSpec,
    /// The address to which the doors ari and webrtc apply permit, deny and acl of ari.conf, http.conf and pjsip.conf. Client: the one that the connection comes
    /// from, which a Service may have replaced. Loopback: 127.0.0.1 for every client. A change replaces the pods.
    /// Default: Client.
    #[serde(default, skip_serializing_if = "AddressRules::is_default")]
    pub address_rules: AddressRules,
}

/// The address to which the rules of ari.conf, http.conf and pjsip.conf are applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum AddressRules {
    /// The one that the connection comes from.
    #[default]
    Client,
    /// 127.0.0.1, for every client.
    Loopback,
}

impl AddressRules {
    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes it so")]
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// HTTP.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct HttpDoorSpec {
    /// A port that serves the same over TLS. Default: none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1024, max = 65535))]
    pub tls_port: Option<u16>,
    /// Closes port 8081 to all but probes and metrics, except over TLS and from the pod itself (kubectl port-forward). There reading needs a token
    /// too. A change replaces the pods. Default: true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub require_token: Option<bool>,
}

/// HAAst's socket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct HaastDoorSpec {
    /// Whether the unix socket is there. Default: true.
    pub enabled: bool,
    /// A TCP port that serves the same over TLS, to clients with the token. Default: none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1024, max = 65535))]
    pub port: Option<u16>,
}

impl Default for HaastDoorSpec {
    fn default() -> Self {
        Self {
            enabled: true,
            port: None,
        }
    }
}

/// Heartbeat's client API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct HeartbeatDoorSpec {
    /// Whether the unix socket is there. Default: true.
    pub enabled: bool,
}

impl Default for HeartbeatDoorSpec {
    fn default() -> Self {
        Self { enabled: true }
    }
}

/// SysAdm's events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct SysadmDoorSpec {
    /// Whether the websocket is there. Default: false.
    pub enabled: bool,
}

/// Droonga's system.status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct DroongaDoorSpec {
    /// Whether it is served. Default: false.
    pub enabled: bool,
    /// TCP port of the forward protocol. Default: 10031.
    #[schemars(range(min = 1024, max = 65535))]
    pub port: u16,
    /// The tag in the names of the nodes, host:port/tag. Default: droonga.
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^[A-Za-z0-9_.-]+$"))]
    pub tag: String,
}

impl Default for DroongaDoorSpec {
    fn default() -> Self {
        Self {
            enabled: false,
            port: 10031,
            tag: "droonga".into(),
        }
    }
}

/// The AMI hub.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AmiDoorSpec {
    /// Whether the AMI hub runs. Default: false.
    #[serde(default)]
    pub enabled: bool,
    /// TCP port. Default: 5038.
    #[serde(default = "default_ami_port")]
    #[schemars(range(min = 1024, max = 65535))]
    pub port: u16,
    /// A port that serves the same over TLS. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1024, max = 65535))]
    pub tls_port: Option<u16>,
    /// Name of a Secret whose entry users.yaml lists the users. Default: the users of manager.conf.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub users_secret: Option<String>,
}

impl Default for AmiDoorSpec {
    fn default() -> Self {
        Self {
            enabled: false,
            port: default_ami_port(),
            tls_port: None,
            users_secret: None,
        }
    }
}

fn default_ami_port() -> u16 {
    5038
}

/// WebRTC phones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.tlsPort) || self.tlsPort != self.port")
        .message("webrtc.port and webrtc.tlsPort are the same: choose another port for one of them")
)]
pub struct WebrtcDoorSpec {
    /// Whether WebRTC phones can connect. Default: false.
    #[serde(default)]
    pub enabled: bool,
    /// TCP port for ws://. Default: 8088.
    #[serde(default = "default_asterisk_http_port")]
    #[schemars(range(min = 1024, max = 65535))]
    pub port: u16,
    /// A port for wss://, the only kind that a page from https:// may use. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1024, max = 65535))]
    pub tls_port: Option<u16>,
    /// Further paths of Asterisk's HTTP server that are served there, each with all below it, such as /ari. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 16),
        inner(length(max = 253), regex(pattern = r"^(/[A-Za-z0-9._~-]+)+$"))
    )]
    pub paths: Vec<String>,
}

impl Default for WebrtcDoorSpec {
    fn default() -> Self {
        Self {
            enabled: false,
            port: default_asterisk_http_port(),
            tls_port: None,
            paths: Vec::new(),
        }
    }
}

/// ARI.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.tlsPort) || self.tlsPort != self.port")
        .message("ari.port and ari.tlsPort are the same: choose another port for one of them")
)]
pub struct AriDoorSpec {
    /// Whether programs can connect. Default: false.
    #[serde(default)]
    pub enabled: bool,
    /// TCP port for http:// and ws://. Default: 8088.
    #[serde(default = "default_asterisk_http_port")]
    #[schemars(range(min = 1024, max = 65535))]
    pub port: u16,
    /// A port for https:// and wss://. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1024, max = 65535))]
    pub tls_port: Option<u16>,
}

impl AriDoorSpec {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Default for AriDoorSpec {
    fn default() -> Self {
        Self {
            enabled: false,
            port: default_asterisk_http_port(),
            tls_port: None,
        }
    }
}

fn default_asterisk_http_port() -> u16 {
    8088
}
