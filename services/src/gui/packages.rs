//! Debian's packages.

use std::collections::BTreeSet;

use crate::system::command;

fn query(arguments: &[&str]) -> String {
    // It fails if any pattern matches nothing.
    let output = command("dpkg-query").args(arguments).output();
    output.map_or_default(|it| String::from_utf8_lossy(&it.stdout).into_owned())
}

/// Those that match a pattern and are installed. Without patterns, all.
pub fn installed(patterns: &[&str]) -> BTreeSet<String> {
    let lines = query(
        &[
            &["--show", "--showformat=${db:Status-Status} ${Package}\n"],
            patterns,
        ]
        .concat(),
    );
    lines
        .lines()
        .filter_map(|it| it.strip_prefix("installed "))
        .map(str::to_owned)
        .collect()
}

/// Those that have files below a folder.
pub fn with_files_in(folder: &str) -> BTreeSet<String> {
    let lines = query(&["--search", &format!("{folder}/*")]);
    let names = lines
        .lines()
        .filter_map(|it| it.split_once(": "))
        .flat_map(|(names, _)| names.split(", "));
    names.map(str::to_owned).collect()
}
