//! What the section `doors` of the sidecar's file means for Asterisk's files. Pure.

use pbx_crds::doors::AddressRules;
use pbx_crds::sidecar_doors::DoorsConfig;

use crate::overlays::sip_rules::Browsers;
use crate::reading::http_access::WEBSOCKET_PATH;
use crate::reading::offered::Offered;

/// What the sidecar serves in Asterisk's place, and to whom.
#[allow(
    clippy::struct_excessive_bools,
    reason = "each is a setting of its own"
)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Doors {
    /// ARI has a door of its own.
    pub(crate) has_ari: bool,
    /// Those of the door for WebRTC; none without it.
    paths: Vec<String>,
    pub(crate) address_rules: AddressRules,
    /// The sidecar listens where http.conf says, and for TLS where manager.conf says.
    pub(crate) follows_files: bool,
    pub(crate) has_ami: bool,
    /// The hub has a port for TLS, which may be that of manager.conf.
    pub(crate) has_ami_tls: bool,
}

impl Doors {
    /// Those of a sidecar's file.
    pub fn of(doors: &DoorsConfig) -> Self {
        let paths = doors.own_webrtc().into_iter();
        let paths = paths.flat_map(|it| it.paths.iter().cloned().chain([WEBSOCKET_PATH.into()]));
        Self {
            has_ari: doors.ari.is_some(),
            paths: paths.collect(),
            address_rules: doors.address_rules,
            follows_files: doors.follows_files(),
            has_ami: doors.ami.is_some(),
            has_ami_tls: doors.ami.as_ref().is_some_and(|it| it.tls_listen.is_some()),
        }
    }

    /// Whether WebRTC phones have a door with addresses of its own, which needs no http.conf.
    pub fn has_webrtc(&self) -> bool {
        !self.paths.is_empty()
    }

    /// Whether ARI has one.
    pub fn has_ari(&self) -> bool {
        self.has_ari
    }

    pub(crate) fn leads_to_http(&self) -> bool {
        self.has_webrtc() || self.has_ari
    }

    fn serves_all(&self, offered: &Offered) -> bool {
        self.follows_files && offered.http_addresses().next().is_some()
    }

    pub(crate) fn browsers(&self, offered: &Offered) -> Browsers {
        match self.address_rules {
            AddressRules::Client if self.has_webrtc() => Browsers::AtOwnDoor,
            AddressRules::Client if self.serves_all(offered) => Browsers::AsBefore,
            _ => Browsers::Unjudged,
        }
    }

    /// The paths, each with all below it, at which clients are told apart by their addresses.
    pub(crate) fn judged_paths(&self, ari_root: &str, offered: &Offered) -> Vec<String> {
        if self.address_rules == AddressRules::Loopback {
            return Vec::new();
        }
        let of_ari = self.has_ari.then(|| ari_root.to_owned());
        let all = self.serves_all(offered).then(String::new);
        self.paths
            .iter()
            .cloned()
            .chain(of_ari)
            .chain(all)
            .collect()
    }
}
