//! The operator writes `0.0.0.0` for every listener of a pod, since it does not know the pod's addresses, and a machine may have IPv6 turned off.

use std::net::Ipv6Addr;

use pbx_crds::sidecar_config::SidecarConfig;

use super::Environment;

/// Makes the listeners of a pod take both families where clients come by IPv6. Heartbeats stay on IPv4 as long as the pod has it.
pub(super) fn adapt(file: &mut SidecarConfig, environment: &Environment) {
    let Some(own) = &environment.pod_ip else {
        return;
    };
    let mut floating = file.network.iter().flat_map(|it| &it.vip);
    if !environment.is_ipv6_first && !floating.any(|it| it.address.contains(':')) {
        return;
    }
    let doors = &mut file.doors;
    let mut listeners = vec![Some(&mut file.http), doors.http.tls_listen.as_mut()];
    listeners.push(file.heartbeat.listen.as_mut().filter(|_| own.contains(':')));
    listeners.push(doors.haast.as_mut().and_then(|it| it.listen.as_mut()));
    listeners.push(doors.droonga.as_mut().map(|it| &mut it.listen));
    let ami = doors
        .ami
        .as_mut()
        .map(|it| [&mut it.listen, &mut it.tls_listen]);
    let webrtc = doors
        .webrtc
        .as_mut()
        .map(|it| [&mut it.listen, &mut it.tls_listen]);
    let ari = doors
        .ari
        .as_mut()
        .map(|it| [&mut it.listen, &mut it.tls_listen]);
    listeners.extend(
        [ami, webrtc, ari]
            .into_iter()
            .flatten()
            .flatten()
            .map(Option::as_mut),
    );
    for listener in listeners
        .into_iter()
        .flatten()
        .filter(|it| it.ip().is_unspecified())
    {
        listener.set_ip(Ipv6Addr::UNSPECIFIED.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_follow_the_pods_families() {
        let text = "{cluster: a, nodes: [], heartbeat: {keyFile: /k, listen: '0.0.0.0:1'}, asterisk: {userDirs: []}, http: '0.0.0.0:2', doors: {ari: {listen: '0.0.0.0:3'}}}";
        for (own, is_ipv6_first, expected) in [
            ("10.0.0.2", false, "0.0.0.0:1 0.0.0.0:2 0.0.0.0:3"),
            ("10.0.0.2", true, "0.0.0.0:1 [::]:2 [::]:3"),
            ("fd00::2", true, "[::]:1 [::]:2 [::]:3"),
        ] {
            let mut file = SidecarConfig::parse(text).unwrap();
            adapt(
                &mut file,
                &Environment {
                    pod_ip: Some(own.into()),
                    is_ipv6_first,
                    ..Environment::default()
                },
            );
            let (heartbeat, ari) = (
                file.heartbeat.listen.unwrap(),
                file.doors.ari.unwrap().listen.unwrap(),
            );
            assert_eq!(format!("{heartbeat} {} {ari}", file.http), expected);
        }
    }
}
