//! Validates the section `doors` of the file: each problem with its path and what to change. Pure.

use pbx_crds::calls::is_application_name;
use pbx_crds::sidecar_config::SidecarConfig;
use pbx_crds::sidecar_doors::WebrtcDoor;

/// Appends the problems of the section `doors` in `file`.
pub fn check(file: &SidecarConfig, problems: &mut Vec<String>) {
    let doors = &file.doors;
    let haast = doors.haast.as_ref().and_then(|interface| interface.listen);
    let ami = doors.ami.as_ref();
    let webrtc = doors.webrtc.as_ref();
    let ari = doors.ari.as_ref();
    let tls = [
        ("ari.tlsListen", ari.and_then(|it| it.tls_listen)),
        ("http.tlsListen", doors.http.tls_listen),
        ("haast.listen", haast),
        (
            "ami.tlsListen",
            ami.and_then(|interface| interface.tls_listen),
        ),
        (
            "webrtc.tlsListen",
            webrtc.and_then(|interface| interface.tls_listen),
        ),
    ];
    // The others can take the certificate of Asterisk's files.
    for (field, listen) in [
        ("http.tlsListen", doors.http.tls_listen),
        ("haast.listen", haast),
    ] {
        if listen.is_some() && doors.tls.is_none() {
            problems.push(format!(
                "doors.{field}: needs a certificate: set doors.tls, or remove it"
            ));
        }
    }
    if haast.is_some() && doors.token_file.is_none() {
        problems
            .push("doors.haast.listen: needs a token: set doors.tokenFile, or remove it".into());
    }
    // With `managedDir`, manager.conf has the address.
    if let Some(interface) = ami.filter(|_| file.asterisk.managed_dir.is_none())
        && interface.listen.or(interface.tls_listen).is_none()
        && interface.socket.is_none()
    {
        problems.push("doors.ami.listen: missing: give listen, tlsListen or socket".into());
    }
    if let Some(interface) = webrtc {
        check_webrtc(interface, problems);
    }
    check_ari(file, problems);
    let plain = [
        ("http", Some(file.http)),
        ("doors.ari.listen", ari.and_then(|it| it.listen)),
        (
            "doors.droonga.listen",
            doors.droonga.as_ref().map(|interface| interface.listen),
        ),
        (
            "doors.ami.listen",
            ami.and_then(|interface| interface.listen),
        ),
        (
            "doors.webrtc.listen",
            webrtc.and_then(|interface| interface.listen),
        ),
    ];
    let tls = tls.map(|(field, listen)| (format!("doors.{field}"), listen));
    let plain = plain.map(|(field, listen)| (field.to_owned(), listen));
    let all: Vec<_> = plain
        .into_iter()
        .chain(tls)
        .filter_map(|(field, listen)| Some((field, listen?)))
        .collect();
    for (at, (field, listen)) in all.iter().enumerate() {
        if let Some((other, _)) = all[..at].iter().find(|(_, known)| known == listen) {
            problems.push(format!(
                "{field}: {listen} is that of {other} already: choose another port"
            ));
        }
    }
}

fn check_ari(file: &SidecarConfig, problems: &mut Vec<String>) {
    let (doors, calls) = (&file.doors, &file.calls);
    if doors
        .ari
        .as_ref()
        .is_some_and(|it| it.listen.or(it.tls_listen).is_none())
    {
        problems.push("doors.ari.listen: missing: give listen or tlsListen".into());
    }
    let can_keep_applications = calls.recover && doors.has_ari();
    if !calls.applications.is_empty() && !can_keep_applications {
        problems.push("calls.applications: needs the recovery of calls, and programs that connect through the sidecar: set calls.recover and doors.ari.listen".into());
    }
    for name in calls
        .applications
        .iter()
        .filter(|it| !is_application_name(it))
    {
        problems.push(format!(
            "calls.applications: {name:?} cannot be listed: give the application a name of up to 72 letters, digits and `_.-`"
        ));
    }
}

fn check_webrtc(interface: &WebrtcDoor, problems: &mut Vec<String>) {
    if interface.listen.or(interface.tls_listen).is_none() && !interface.paths.is_empty() {
        problems.push("doors.webrtc.listen: missing: give listen or tlsListen".into());
    }
    // A path that matches everything would expose all of Asterisk's HTTP server.
    let is_valid = |path: &&String| {
        let parts = path.strip_prefix('/').map(|rest| rest.split('/'));
        parts.is_some_and(|mut parts| parts.all(|part| !part.is_empty()))
    };
    for path in interface.paths.iter().filter(|path| !is_valid(path)) {
        problems.push(format!(
            "doors.webrtc.paths: {path:?} is no path: write it like /ari, with a slash in front and none at its end"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_problem_is_reported_with_its_path() {
        let text = "
cluster: office
nodes: []
heartbeat: {keyFile: /key}
asterisk: {userDirs: []}
http: '0.0.0.0:8081'
calls: {applications: ['a,b']}
doors: {http: {tlsListen: '0.0.0.0:8443'}, haast: {listen: '0.0.0.0:3002'}, droonga: {listen: '0.0.0.0:8081'}, ami: {}, ari: {}, webrtc: {paths: [/, /ari, ari/]}}
";
        let file = serde_yaml::from_str(text).unwrap();
        let mut problems = Vec::new();
        check(&file, &mut problems);
        let problems = problems.join("\n");
        for part in [
            "doors.http.tlsListen: needs a certificate",
            "doors.haast.listen: needs a certificate",
            "doors.haast.listen: needs a token",
            "doors.ami.listen: missing",
            "doors.ari.listen: missing",
            "calls.applications: needs the recovery of calls",
            "calls.applications: \"a,b\" cannot be listed",
            "doors.webrtc.listen: missing",
            "doors.webrtc.paths: \"/\" is no path",
            "doors.webrtc.paths: \"ari/\" is no path",
            "doors.droonga.listen: 0.0.0.0:8081 is that of http already",
        ] {
            assert!(problems.contains(part), "{part} is not in\n{problems}");
        }
    }
}
