//! Names what the owner's files offer to other machines, and the sidecar does not serve. Pure.

use std::fmt::Write as _;

use crate::reading::doors::Doors;
use crate::reading::http_access::HttpAccess;
use crate::reading::manager::{self, Manager, ManagerUser};
use crate::reading::offered::{Offered, TlsListener};
use crate::reading::sources::Files;

/// From the built files. In a pod only `spec.doors` opens a port, since the `NetworkPolicy` is made from it.
pub(crate) fn warnings(files: &Files, doors: &Doors, is_in_pod: bool) -> Vec<String> {
    let offered = Offered::of_built(files);
    let has_http = offered.http_addresses().next().is_some();
    let mut warnings = Vec::new();
    if doors.follows_files && has_http && manager::is_web_enabled(files) && !offered.has_web_manager
    {
        warnings.push(
            "manager.conf: other machines get no AMI over HTTP, since Asterisk would apply its users' address rules to the sidecar: \
             connect those clients to AMI's own port, and set webenabled = no"
                .into(),
        );
    }
    if !is_in_pod {
        return warnings;
    }
    if let Some(door) = ami_door(&Manager::of_built(files)).filter(|_| !doors.has_ami) {
        warnings.push(format!(
            "manager.conf: AMI is closed to other pods and machines: set `ami: {door}` in spec.doors, or bindaddr = 127.0.0.1"
        ));
    }
    if let Some(door) = http_door(&offered, files).filter(|_| !doors.leads_to_http()) {
        warnings.push(format!(
            "http.conf: its ports are closed to browsers and programs: set `webrtc: {door}` in spec.doors, or bindaddr = 127.0.0.1"
        ));
    }
    warnings
}

/// The value of `spec.doors.ami`, if manager.conf has a port and a user for other machines.
pub(crate) fn ami_door(ami: &Manager) -> Option<String> {
    let plain = ami.address.filter(|it| !it.ip().is_loopback());
    let has_users = ami.users.iter().any(ManagerUser::admits_other_machines);
    let ports = ports(
        plain.map(|it| it.port()),
        manager::USUAL_PORT,
        ami.tls.as_ref(),
    );
    (has_users && (plain.is_some() || ami.tls.is_some()))
        .then(|| format!("{{enabled: true{ports}}}"))
}

/// That of `spec.doors.webrtc`, if http.conf has a port for them.
pub(crate) fn http_door(offered: &Offered, files: &Files) -> Option<String> {
    offered.http_addresses().next()?;
    let mut fields = ports(
        offered.http.map(|it| it.port()),
        8088,
        offered.https.as_ref(),
    );
    let access = HttpAccess::read(files);
    let wanted = [
        ("ws", !access.prefix().is_empty()),
        ("ari", offered.has_ari),
    ];
    let paths = wanted.iter().filter(|(_, is_wanted)| *is_wanted);
    let paths: Vec<_> = paths
        .map(|(name, _)| format!("{}/{name}", access.prefix()))
        .collect();
    if !paths.is_empty() {
        let _ = write!(fields, ", paths: [{}]", paths.join(", "));
    }
    Some(format!("{{enabled: true{fields}}}"))
}

/// The fields for ports that differ from the defaults.
fn ports(plain: Option<u16>, usual: u16, tls: Option<&TlsListener>) -> String {
    let plain = plain
        .filter(|it| *it != usual)
        .map(|it| format!(", port: {it}"));
    let tls = tls.map(|it| format!(", tlsPort: {}", it.address.port()));
    plain.into_iter().chain(tls).collect()
}
