//! The commands and flags of released versions, with their variables and defaults.

use clap::CommandFactory as _;

#[test]
fn command_line() {
    let mut lines = Vec::new();
    for command in super::Arguments::command().get_subcommands() {
        for flag in command.get_arguments() {
            let Some(long) = flag.get_long() else {
                continue;
            };
            let name = format!("{} --{long}", command.get_name());
            lines.extend(
                flag.get_env()
                    .map(|variable| format!("{name} {}", variable.display())),
            );
            lines.extend(
                flag.get_default_values()
                    .iter()
                    .map(|value| format!("{name} = {}", value.display())),
            );
            lines.push(name);
        }
    }
    pbx_testkit::samples::assert_has_lines(include_str!("samples/0.1.0/flags.txt"), &lines);
}
