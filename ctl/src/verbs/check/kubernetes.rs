//! The checks on Kubernetes: its version, the operator and its way to the pods, and the user's rights.

use std::process::Stdio;
use std::thread;

use anyhow::Result;
use pbx_crds::Reason;
use pbx_crds::names::{self, HTTP_PORT};
use serde_json::Value;

use super::Finding;
use crate::cluster::Cluster;
use crate::cluster::kubectl::{is_forbidden, is_not_found, last_message};
use crate::cluster::operator::{self, Liveness};
use crate::cluster::resource::is_about_data;
use crate::cluster::resource::{KIND, Resource};

/// As the chart's `kubeVersion`.
const OLDEST_MINOR: u32 = 31;

pub fn check(resource: &Resource) -> Vec<Finding> {
    let mut findings = vec![version(resource).unwrap_or_else(|error| {
        Finding::warning(
            "versions",
            format!("the version of Kubernetes is not known: {error:#}"),
        )
    })];
    findings.push(operator_release(resource).unwrap_or_else(|error| {
        let area = if is_forbidden(&error) {
            "rights"
        } else {
            "versions"
        };
        Finding::warning(
            area,
            format!("the operator's release is not known: {error:#}"),
        )
    }));
    match operator::liveness(resource, false) {
        Liveness::Running => findings.extend(of_status(resource)),
        Liveness::Away(why) => findings.push(Finding::failed("nodes", why)),
        Liveness::Forbidden(why) => findings.push(Finding::warning("rights", why)),
        Liveness::Unknown(why) => findings.push(Finding::warning("nodes", why)),
    }
    findings.extend(super::open_port(
        resource.object["spec"]["doors"]["http"]["requireToken"] != false,
    ));
    findings.extend(super::platforms::check(resource));
    findings.extend(missing_secrets(resource));
    findings.extend(rights(resource));
    findings
}

/// Running pods keep their copy of a deleted Secret, so nothing else shows this before a pod is replaced.
fn missing_secrets(resource: &Resource) -> Vec<Finding> {
    let mut secrets = vec![
        names::heartbeat_secret(&resource.name),
        resource.token_secret(),
    ];
    secrets.dedup();
    if resource.status.replicas == Some(0) {
        // The operator makes this one before it makes a pod.
        secrets.retain(|name| *name != names::heartbeat_secret(&resource.name));
    }
    secrets.retain(|name| {
        let found = resource
            .kubectl
            .run(&["get", "secret", name, "--output=name"]);
        found.is_err_and(|error| is_not_found(&error))
    });
    let finding = |name: &String| Finding::failed("nodes", resource.secret_missing(name).message);
    secrets.iter().map(finding).collect()
}

fn version(resource: &Resource) -> Result<Finding> {
    let server = &resource.kubectl.json::<Value>(&["version"])?["serverVersion"];
    let message = format!(
        "Kubernetes {}",
        server["gitVersion"].as_str().unwrap_or_default()
    );
    // Providers append a `+`.
    let minor: u32 = server["minor"]
        .as_str()
        .unwrap_or_default()
        .trim_end_matches('+')
        .parse()?;
    Ok(if minor < OLDEST_MINOR {
        Finding::failed("versions", message).fix(format!("upgrade it to 1.{OLDEST_MINOR} or later"))
    } else {
        Finding::ok("versions", message)
    })
}

fn operator_release(resource: &Resource) -> Result<Finding> {
    let deployment = operator::deployment(resource)?;
    let metadata = &deployment["metadata"];
    let [namespace, name, release] = [
        &metadata["namespace"],
        &metadata["name"],
        &metadata["labels"]["app.kubernetes.io/version"],
    ]
    .map(|text| text.as_str().unwrap_or("?"));
    let message = format!("operator {release} ({namespace}/{name})");
    let own = env!("CARGO_PKG_VERSION");
    Ok(if release == own {
        Finding::ok("versions", message)
    } else {
        Finding::warning("versions", format!("{message}, and this program is {own}"))
            .fix("use both in the same release")
    })
}

pub fn is_reported_not_ready(cluster: &Cluster) -> bool {
    let Cluster::Kubernetes(resource) = cluster else {
        return false;
    };
    let mut conditions = resource.status.conditions.iter();
    conditions.any(|it| it.type_ == "Ready" && it.status != "True")
}

/// What the operator has written.
fn of_status(resource: &Resource) -> Vec<Finding> {
    let status = &resource.status;
    let mut findings: Vec<Finding> = status
        .conditions
        .iter()
        .filter(|it| (it.type_ == "Ready" && it.status != "True") || is_about_data(&it.type_))
        .map(|it| {
            Finding::warning(
                "nodes",
                format!("the operator reports {}: {}", it.reason, it.message),
            )
        })
        .collect();
    let blocked = status.conditions.iter().find(|condition| {
        matches!(
            Reason::named(&condition.reason),
            Reason::SidecarUnreachable | Reason::ReportUnreadable
        )
    });
    let reporting = status
        .nodes
        .iter()
        .filter(|node| node.asterisk.is_some() && node.state != pbx_crds::status::NodeState::Dead);
    let reporting: Vec<&str> = reporting.map(|node| &*node.name).collect();
    findings.push(match blocked {
        Some(condition) => Finding::failed("ports", &condition.message),
        None if reporting.is_empty() => {
            Finding::warning("ports", "the operator has a report of no node").fix(format!(
                "if the pods run, open their TCP {HTTP_PORT} to the operator"
            ))
        }
        None => Finding::ok(
            "ports",
            format!("the operator reaches {}", reporting.join(", ")),
        ),
    });
    findings
}

fn rights(resource: &Resource) -> Vec<Finding> {
    let heartbeat = names::heartbeat_secret(&resource.name);
    let token = resource.token_secret();
    let needs = [
        (
            "create pods --subresource=portforward".to_owned(),
            "nearly all commands",
        ),
        (
            format!("get secrets/{token}"),
            "actions, backup, restore and trash",
        ),
        (
            format!("patch {KIND}/{}", resource.name),
            "pause and resume",
        ),
        (format!("patch secrets/{heartbeat}"), "rotate-key"),
        ("create pods --subresource=exec".to_owned(), "console"),
        ("get pods --subresource=log".to_owned(), "logs and report"),
        ("list pods".to_owned(), "report"),
        ("list events".to_owned(), "report"),
    ];
    let lacking: Vec<Finding> = thread::scope(|scope| {
        let asks: Vec<_> = needs
            .iter()
            .map(|(right, verbs)| scope.spawn(move || lacking_right(resource, right, verbs)))
            .collect();
        asks.into_iter()
            .filter_map(|ask| ask.join().expect("asking does not panic"))
            .collect()
    });
    if lacking.is_empty() {
        return vec![Finding::ok(
            "rights",
            "you have the rights that all commands need",
        )];
    }
    lacking
}

fn lacking_right(resource: &Resource, right: &str, verbs: &str) -> Option<Finding> {
    let output = resource
        .kubectl
        .command(&["auth", "can-i"])
        .args(right.split(' '))
        .stdin(Stdio::null())
        .output();
    let right = right.replace(" --subresource=", "/");
    let unknown = |why: &str| {
        Finding::warning(
            "rights",
            format!("whether you may {right} is not known: {why}"),
        )
    };
    Some(match output {
        Ok(output) if output.status.success() => return None,
        Ok(output) if output.stdout.starts_with(b"no") => {
            Finding::warning("rights", format!("you may not {right}: needed for {verbs}")).fix(
                format!(
                    "add that to a Role of yours in the namespace {}",
                    resource.namespace
                ),
            )
        }
        Ok(output) => unknown(last_message(&String::from_utf8_lossy(&output.stderr))),
        Err(error) => unknown(&error.to_string()),
    })
}
