//! `settings`: the settings of the whole cluster as a server runs with them, in the form of the sidecar's file.

use std::fmt::Write as _;

use anyhow::{Result, bail};
use pbx_crds::shared_settings::SharedSetting;

use crate::Outcome;
use crate::cluster::Cluster;
use crate::options::Options;

pub fn run(options: &Options) -> Result<Outcome> {
    let cluster = Cluster::one(options, None)?;
    let Cluster::Servers(server) = &cluster else {
        bail!("this is for a server: on Kubernetes the PbxCluster has all settings");
    };
    // A voter knows none of them.
    let node = if server.config.vote_only {
        cluster.active()?.report.node
    } else {
        server.node.clone()
    };
    let settings: Vec<SharedSetting> = cluster.authorized(&node)?.json("/v1/settings")?;
    let text = as_file(&node, &settings)?;
    options.print(&serde_json::json!({"items": settings}), || text)?;
    Ok(Outcome::Done)
}

/// `settings` are sorted by their fields.
fn as_file(node: &str, settings: &[SharedSetting]) -> Result<String> {
    let mut text = format!(
        "# The cluster's settings on {node}. Those that are not listed have their defaults.\n"
    );
    let mut open_section = "";
    for setting in settings {
        let (section, name) = (setting.field.split_once('.')).unwrap_or(("", &setting.field));
        if std::mem::replace(&mut open_section, section) != section && !section.is_empty() {
            writeln!(text, "{section}:")?;
        }
        let origin = setting.edited_on.as_ref().zip(setting.edited_at);
        let comment = origin.map(|(node, time)| format!("# edited on {node}, {time:.0}"));
        let yaml = serde_yaml::to_string(&serde_json::json!({name: setting.value}))?;
        let indent = if section.is_empty() { "" } else { "  " };
        for line in comment.as_deref().into_iter().chain(yaml.lines()) {
            writeln!(text, "{indent}{}", crate::terminal::plain(line))?;
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn the_text_can_be_pasted_into_a_sidecars_file() {
        let settings: Vec<SharedSetting> = serde_json::from_value(json!([
            {"field": "asterisk.copiedFolders", "value": ["/a", "/b"], "editedOn": "b", "editedAt": "2027-01-05T10:00:00.5Z"},
            {"field": "asterisk.trunks", "value": "Untouched"},
            {"field": "hooks", "value": [{"name": "pager", "command": ["page", "25"]}]},
        ]))
        .unwrap();
        let text = as_file("a", &settings).unwrap();
        assert!(
            text.contains("# edited on b, 2027-01-05T10:00:00Z"),
            "{text}"
        );
        assert_eq!(
            serde_yaml::from_str::<Value>(&text).unwrap(),
            json!({"asterisk": {"copiedFolders": ["/a", "/b"], "trunks": "Untouched"}, "hooks": settings[2].value})
        );
    }
}
