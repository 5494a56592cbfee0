//! Renders the manual's page of verbs and options from what `--help` shows.

use clap::{Arg, Command, CommandFactory as _};

use crate::{Arguments, EXIT_CODES};

fn verb_section(verb: &Command) -> String {
    let about = verb.get_long_about().or(verb.get_about()).unwrap();
    let about = about.to_string();
    let own = verb.get_arguments().filter(|it| !it.is_global_set());
    let (name, table) = (verb.get_name(), table(own));
    format!("\n## {name}\n\n{}.\n{table}", about.trim_end_matches('.'))
}

fn table<'a>(arguments: impl Iterator<Item = &'a Arg>) -> String {
    let rows: String = arguments.filter(|it| !it.is_hide_set()).map(row).collect();
    if rows.is_empty() {
        return rows;
    }
    format!("\n| argument | meaning |\n|---|---|\n{rows}")
}

fn row(argument: &Arg) -> String {
    let short = argument.get_short().map(|it| format!("-{it}, "));
    let short = short.filter(|_| argument.get_long().is_some());
    let mut help = argument.get_help().unwrap().to_string();
    if argument.get_action().takes_values() {
        let values = argument.get_possible_values();
        let values = values.iter().map(|it| it.get_name().to_owned()).collect();
        let defaults = argument.get_default_values().iter();
        let defaults = defaults.filter(|_| !argument.is_hide_default_value_set());
        let defaults = defaults.map(|it| it.display().to_string()).collect();
        let variable = argument.get_env().map(|it| it.display().to_string());
        let notes: [(_, Vec<_>); 3] = [
            ("Values", values),
            ("Default", defaults),
            ("Variable", variable.into_iter().collect()),
        ];
        for (kind, words) in notes.iter().filter(|(_, words)| !words.is_empty()) {
            help = format!("{help}. {kind}: `{}`", words.join("`, `"));
        }
    }
    let short = short.unwrap_or_default();
    format!("| `{short}{argument}` | {} |\n", help.replace('|', "\\|"))
}

#[test]
fn the_reference_page_is_fresh() {
    let mut command = Arguments::command()
        .disable_help_subcommand(true)
        .disable_help_flag(true)
        .disable_version_flag(true);
    command.build();
    let verbs = command.get_subcommands().filter(|it| !it.is_hide_set());
    let verbs: String = verbs.map(verb_section).collect();
    let part = format!(
        "\n{EXIT_CODES}.\n{verbs}\n## Options of all verbs\n{}",
        table(command.get_arguments())
    );
    pbx_testkit::generated::check("docs/reference/verbs.md", "ctl/src", &part).unwrap();
}
