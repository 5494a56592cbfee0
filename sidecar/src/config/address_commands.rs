//! Validates `network.commands` in the sidecar's file. Pure.

use std::time::Duration;

use pbx_crds::node_values::Values;
use pbx_crds::sidecar_config::SidecarConfig;

use crate::address_commands::AddressCommands;

/// The commands of this node. A node that only votes has none.
pub fn of_node(
    file: &SidecarConfig,
    values: &Values,
    problems: &mut Vec<String>,
) -> Option<AddressCommands> {
    let config = file.network.as_ref()?.commands.clone()?;
    for (field, command) in [("check", &config.check), ("take", &config.take)] {
        if command.is_empty() {
            problems.push(format!(
                "network.commands.{field}: empty: list a program and its arguments"
            ));
        }
    }
    let timeouts = Duration::from_secs(1)..=Duration::from_mins(5);
    if let Some(timeout) = config.timeout.filter(|it| !timeouts.contains(&it.get())) {
        problems.push(format!(
            "network.commands.timeout: {timeout} is not between 1s and 5m: correct it, or leave it out"
        ));
    }
    let values = values.clone();
    let commands = (!file.vote_only).then_some(AddressCommands { config, values })?;
    // A pod may come to a machine that lacks a value. Its Asterisk runs all the same, and its check fails.
    if commands.config.socket.is_none() {
        let error = commands.placeholder_error();
        problems.extend(error.map(|error| format!("network.commands: {error}")));
    }
    Some(commands)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the node has commands, and the paths of the problems.
    fn checked(commands: &str, more: &str) -> (bool, Vec<String>) {
        let file = format!(
            "{{cluster: a, nodes: [], heartbeat: {{keyFile: /key}}, asterisk: {{userDirs: []}}, network: {{commands: {{{commands}}}}}, {more}}}"
        );
        let (file, mut problems) = (serde_yaml::from_str(&file).unwrap(), Vec::new());
        let commands = of_node(&file, &Values::new(), &mut problems);
        let paths = problems.iter().filter_map(|it| it.split(':').next());
        (commands.is_some(), paths.map(Into::into).collect())
    }

    #[test]
    fn a_missing_value_is_refused_only_where_the_sidecar_would_run_the_command() {
        let lacking = "check: [a, $(PBXHA_EPOCH)], take: [a, $(PBXHA_SERVER)]";
        assert_eq!(checked(lacking, "").1, ["network.commands"]);
        assert_eq!(checked(lacking, "voteOnly: true"), (false, Vec::new()));
        let in_pod = format!("{lacking}, socket: /s");
        assert_eq!(checked(&in_pod, ""), (true, Vec::new()));
        assert_eq!(
            checked("check: [], take: [a], timeout: 0s", "").1,
            ["network.commands.check", "network.commands.timeout"]
        );
    }
}
