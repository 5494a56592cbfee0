//! Renders the tables of docs/reference/reasons.md from the table of reasons.

use std::fmt::Write as _;

use pbx_crds::Reason;
use pbx_crds::reason::{Mark, Row, Severity, Subject};

const SECTIONS: [(Subject, &str); 8] = [
    (Subject::Asterisk, "Asterisk"),
    (Subject::Files, "Asterisk's files"),
    (
        Subject::Data,
        "Data\n\nThese are warnings. A node also lists them in `dataProblems`, in the resource's status and in its `/status`.",
    ),
    (
        Subject::Backups,
        "Backups\n\nThese are in `status.backups.problems`, and in `backups` of a sidecar's `/status`.\n\
     Where a row says to acknowledge the warning, run `pbxctl acknowledge REASON` or `kubectl pbx acknowledge REASON`.",
    ),
    (Subject::Node, "The node"),
    (Subject::Kubernetes, "Kubernetes"),
    (Subject::Network, "Floating addresses and other networks"),
    (Subject::Command, "From pbxctl and kubectl pbx"),
];

/// A section for the common reasons, and one for each subject.
pub fn tables() -> String {
    let is_common = |row: &Row| row.marks.contains(&Mark::Common);
    let mut tables = table(
        "Common reasons\n\nAn office is most likely to meet these. The later sections have the others, by subject.",
        is_common,
    );
    for (subject, heading) in SECTIONS {
        tables += &table(heading, |row| {
            row.subject == subject && !is_common(row) && row.severity != Severity::Good
        });
    }
    tables
}

fn table(heading: &str, has: impl Fn(&Row) -> bool) -> String {
    let mut rows: Vec<_> = Reason::all_with(has).map(Reason::row).collect();
    rows.sort_by_key(|row| row.name);
    let mut text = format!("\n## {heading}\n\n| reason | meaning | do |\n|---|---|---|\n");
    for row in rows {
        let _ = writeln!(text, "| {} | {} | {} |", row.name, row.meaning, row.remedy);
    }
    text
}
