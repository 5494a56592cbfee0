//! The checks on Kubernetes: its version, the operator and its way to the pods, and the user's rights.

use anyhow::Result;
use pbx_crds::Reason;
use pbx_crds::names::{self, HTTP_PORT};
use serde_json::json;

use super::Finding;
use crate::cluster::Cluster;
use crate::cluster::api::{Kind, is_forbidden};
use crate::cluster::operator::{self, Liveness};
use crate::cluster::resource::Resource;
use crate::cluster::resource::is_about_data;
use crate::parallel::at_once;

/// As the chart's `kubeVersion`.
const OLDEST_MINOR: u32 = 31;

pub fn check(resource: &Resource) -> Vec<Finding> {
    let parts: [fn(&Resource) -> Vec<Finding>; 6] = [
        |resource| {
            vec![version(resource).unwrap_or_else(|error| {
                let message = format!("the version of Kubernetes is not known: {error:#}");
                Finding::warning("versions", message)
            })]
        },
        |resource| {
            vec![operator_release(resource).unwrap_or_else(|error| {
                let area = if is_forbidden(&error) {
                    "rights"
                } else {
                    "versions"
                };
                let message = format!("the operator's release is not known: {error:#}");
                Finding::warning(area, message)
            })]
        },
        of_operator,
        super::platforms::check,
        missing_secrets,
        rights,
    ];
    let findings = at_once(&parts, |part| part(resource));
    findings.into_iter().flatten().collect()
}

fn of_operator(resource: &Resource) -> Vec<Finding> {
    let mut findings = match operator::liveness(resource, false) {
        Liveness::Running => of_status(resource),
        Liveness::Away(why) => vec![Finding::failed("nodes", why)],
        Liveness::Forbidden(why) => vec![Finding::warning("rights", why)],
        Liveness::Unknown(why) => vec![Finding::warning("nodes", why)],
    };
    findings.extend(super::open_port(
        resource.object["spec"]["doors"]["http"]["requireToken"] != false,
    ));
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
    secrets.retain(|name| matches!(resource.api.find(Kind::SECRET, name), Ok(None)));
    let finding = |name: &String| Finding::failed("nodes", resource.secret_missing(name).message);
    secrets.iter().map(finding).collect()
}

fn version(resource: &Resource) -> Result<Finding> {
    let server = resource.api.get_path("/version")?;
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
    // The verb, the resource, its part or its name, and what needs that.
    let needs = [
        ("get", "pods", "portforward", "", "nearly all commands"),
        ("create", "pods", "portforward", "", "nearly all commands"),
        (
            "get",
            "secrets",
            "",
            &*token,
            "actions, backup, restore and trash",
        ),
        (
            "patch",
            "pbxclusters.pbxha.dev",
            "",
            &resource.name,
            "pause and resume",
        ),
        ("patch", "secrets", "", &heartbeat, "rotate-key"),
        ("get", "pods", "exec", "", "console and cp"),
        ("create", "pods", "exec", "", "console and cp"),
        ("get", "pods", "log", "", "logs and report"),
        ("list", "pods", "", "", "report"),
        ("list", "events", "", "", "report"),
    ];
    let questions = needs.map(|(verb, kind, part, name, _)| {
        let (kind, group) = kind.split_once('.').unwrap_or((kind, ""));
        json!({"verb": verb, "group": group, "resource": kind, "subresource": part, "name": name, "namespace": resource.namespace})
    });
    let answers = match resource.api.are_allowed(&questions) {
        Ok(answers) => answers,
        Err(error) => {
            let message = format!("your rights are not known: {error:#}");
            return vec![Finding::warning("rights", message)];
        }
    };
    let refused = needs.iter().zip(answers).filter(|(_, may)| !may);
    let mut findings: Vec<_> = refused
        .map(|((verb, kind, part, name, verbs), _)| {
            let what = format!("{kind}/{part}{name}");
            let what = what.trim_end_matches('/');
            let message = format!("you may not {verb} {what}: needed for {verbs}");
            Finding::warning("rights", message).fix(format!(
                "add that to a Role of yours in the namespace {}",
                resource.namespace
            ))
        })
        .collect();
    if findings.is_empty() {
        let message = "you have the rights that all commands need";
        findings.push(Finding::ok("rights", message));
    }
    findings
}
