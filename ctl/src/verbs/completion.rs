//! `completion SHELL` for `pbxctl`; and the answers to kubectl, which completes a plugin by running `kubectl_complete-pbx WORDS`.

use clap::{Args, Command};
use clap_complete::Shell;

use crate::{Outcome, terminal};

/// The name of the program's file, or of a link to it, that kubectl looks for.
const COMPLETER: &str = "kubectl_complete-pbx";

#[derive(Args)]
pub struct Arguments {
    /// The shell that will load them
    shell: Shell,
}

pub fn run(arguments: &Arguments, mut command: Command) -> Outcome {
    let mut script = Vec::new();
    clap_complete::generate(arguments.shell, &mut command, "pbxctl", &mut script);
    terminal::print(String::from_utf8_lossy(&script).trim_end());
    Outcome::Done
}

/// Answers kubectl, if it is kubectl's completion that has started the program.
pub fn answer_kubectl(command: &Command) -> bool {
    let mut words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    let is_asked = words.next().is_some_and(|path| path.ends_with(COMPLETER));
    if is_asked {
        for candidate in candidates(command.clone(), &words.collect::<Vec<_>>()) {
            terminal::print(&candidate);
        }
        // Cobra's directive: the shell offers files if there is no candidate.
        terminal::print(":0");
    }
    is_asked
}

/// What may stand in place of the last word.
fn candidates(mut root: Command, words: &[String]) -> Vec<String> {
    root.build();
    let Some((begun, before)) = words.split_last() else {
        return Vec::new();
    };
    let command = before.iter().fold(&root, |command, word| {
        command.find_subcommand(word).unwrap_or(command)
    });
    let long = |flag: &clap::Arg| flag.get_long().map(|name| format!("--{name}"));
    let short = |flag: &clap::Arg| flag.get_short().map(|letter| format!("-{letter}"));
    let mut with_values = command
        .get_arguments()
        .filter(|flag| flag.get_action().takes_values());
    let open = before.last().and_then(|word| {
        with_values.find(|flag| [long(flag), short(flag)].contains(&Some(word.clone())))
    });
    let all: Vec<String> = match open {
        Some(flag) => flag
            .get_possible_values()
            .iter()
            .map(|value| value.get_name().to_owned())
            .collect(),
        None if begun.starts_with('-') => command.get_arguments().filter_map(long).collect(),
        None => command
            .get_subcommands()
            .filter(|verb| !verb.is_hide_set())
            .map(|verb| verb.get_name().to_owned())
            .collect(),
    };
    all.into_iter()
        .filter(|candidate| candidate.starts_with(begun))
        .collect()
}
