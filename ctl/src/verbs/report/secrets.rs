//! Reads the cluster's secrets, so that they can be masked where a log or a message repeats them. None of this is written anywhere.

use std::collections::BTreeSet;
#[cfg(target_os = "linux")]
use std::{collections::BTreeMap, fs, path::PathBuf};

use anyhow::Result;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
#[cfg(target_os = "linux")]
use pbx_asterisk_config::user_files;
use pbx_crds::names;
use serde_json::Value;

use super::redact::Redactor;
#[cfg(target_os = "linux")]
use crate::asterisk_access::AsteriskUser;
use crate::cluster::Cluster;
use crate::cluster::api::Kind;
use crate::cluster::resource::Resource;
#[cfg(target_os = "linux")]
use crate::cluster::server::Server;

/// Teaches `redactor` all that can be read; returns why the rest cannot.
pub fn learn(cluster: &Cluster, redactor: &mut Redactor) -> Vec<anyhow::Error> {
    let results = match cluster {
        Cluster::Kubernetes(resource) => of_resource(resource, redactor),
        #[cfg(target_os = "linux")]
        Cluster::Servers(server) => of_server(server, redactor),
        #[cfg(not(target_os = "linux"))]
        Cluster::Servers(_) => vec![Err(anyhow::anyhow!("run this on one of the servers"))],
    };
    results.into_iter().filter_map(Result::err).collect()
}

#[cfg(target_os = "linux")]
fn of_server(server: &Server, redactor: &mut Redactor) -> Vec<Result<()>> {
    let config = &server.config;
    redactor.learn_settings(&serde_json::to_value(config).unwrap_or_default());
    let users = config
        .doors
        .ami
        .as_ref()
        .and_then(|ami| ami.users_file.as_ref());
    let mut results = Vec::new();
    for path in [
        Some(&config.heartbeat.key_file),
        config.doors.token_file.as_ref(),
        users,
    ]
    .into_iter()
    .flatten()
    {
        let read = fs::read(path).map(|bytes| redactor.learn_file(&bytes));
        results
            .push(read.map_err(|error| anyhow::anyhow!("cannot read {}: {error}", path.display())));
    }
    // One by one, since a file that another replaces may still be in an old log.
    let defaults = Some(&config.asterisk.defaults_dir).filter(|dir| dir.is_dir());
    let versions = fs::read_dir(config.asterisk.versions_folder())
        .into_iter()
        .flatten()
        .flatten();
    let versions: Vec<_> = versions
        .map(|it| it.path())
        .filter(|it| it.join(pbx_crds::managed_dir::MANIFEST).exists())
        .collect();
    // The folder itself may have files that cannot be read, and its versions have all that Asterisk has seen.
    let managed = config
        .asterisk
        .managed_dir
        .iter()
        .filter(|_| versions.is_empty());
    let folders = config
        .asterisk
        .user_dirs
        .iter()
        .chain(defaults)
        .chain(managed);
    let read = folders.map(|dir| Ok(user_files(std::slice::from_ref(dir))?));
    for files in read.chain(versions.iter().cloned().map(version_files)) {
        results.push(files.map(|files| files.values().for_each(|it| redactor.learn_file(it))));
    }
    results
}

/// Asterisk's user can put links into a version, so root reads it with that user's rights.
#[cfg(target_os = "linux")]
fn version_files(version: PathBuf) -> Result<BTreeMap<String, Vec<u8>>> {
    let (folder, is_root) = ([version], rustix::process::geteuid().is_root());
    Ok(match AsteriskUser::find() {
        Ok(asterisk) if is_root && asterisk.writable_part(&folder[0])?.is_some() => {
            asterisk.act(|| Ok(user_files(&folder)))??
        }
        _ => user_files(&folder)?,
    })
}

fn of_resource(resource: &Resource, redactor: &mut Redactor) -> Vec<Result<()>> {
    let spec = &resource.object["spec"];
    redactor.learn_settings(spec);
    let mut objects = BTreeSet::from([(Kind::SECRET, names::heartbeat_secret(&resource.name))]);
    named_objects("", spec, &mut objects);
    let mut learn = |(kind, name): &(Kind, String)| {
        let read = resource.api.get(*kind, name)?;
        for text in read["data"]
            .as_object()
            .into_iter()
            .flatten()
            .filter_map(|(_, entry)| entry.as_str())
        {
            let is_encoded = read["kind"] == "Secret";
            redactor.learn_file(&if is_encoded {
                BASE64_STANDARD.decode(text)?
            } else {
                text.into()
            });
        }
        Ok(())
    };
    objects.iter().map(&mut learn).collect()
}

/// The Secrets and ConfigMaps from which `value`, the field `name` of a spec, takes files, users, a token or the environment.
fn named_objects(name: &str, value: &Value, objects: &mut BTreeSet<(Kind, String)>) {
    match (name, value) {
        (
            "secret" | "secrets" | "secretName" | "tokenSecret" | "usersSecret",
            Value::String(secret),
        ) => {
            objects.insert((Kind::SECRET, secret.clone()));
        }
        ("configMap", Value::String(map)) => {
            objects.insert((Kind::CONFIG_MAP, map.clone()));
        }
        ("secretKeyRef" | "secretRef", _) => named_objects("secret", &value["name"], objects),
        (_, Value::Array(items)) => items
            .iter()
            .for_each(|item| named_objects(name, item, objects)),
        (_, Value::Object(fields)) => fields
            .iter()
            .for_each(|(name, field)| named_objects(name, field, objects)),
        _ => {}
    }
}
