//! Checks that references in documents and comments exist: link targets and headings, fields in samples, protocol rules, and the
//! tests named for those rules.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use crate::samples::Samples;

/// The document that lists every rule, in protocol order.
const RULES: &str = "sidecar/crates/failover/core/RULES.md";
/// The alerts, each of which names a heading of the manual.
const ALERTS: [&str; 2] = [
    "charts/pbx-ha/files/alerts.yaml",
    "examples/systemd/alerts.yaml",
];
/// The documents checked in addition to the manual, the benchmark results and the decisions.
const DOCUMENTS: [&str; 7] = [
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "README.md",
    "SECURITY.md",
    RULES,
    "sidecar/crates/failover/model/README.md",
];

/// One line per broken reference. `code` holds the name and text of every Rust file.
pub(crate) fn violations(root: &Path, code: &[(String, String)]) -> Result<Vec<String>> {
    let samples = Samples::new()?;
    let mut violations = samples.violations_of_examples(root)?;
    for name in documents(root)? {
        let text = read(root, &name)?;
        let dead = dead_links(root, &name, &text)?;
        violations.extend(dead.map(|link| format!("{name}: nothing is at {link}")));
        let wrong = samples.violations_in(&text).into_iter();
        violations.extend(wrong.map(|offence| format!("{name}: {offence}")));
    }
    for name in ALERTS {
        violations.extend(dead_runbooks(root, name, &read(root, name)?)?);
    }
    let rules = read(root, RULES)?;
    violations.extend(unknown_tests(&rules, code).map(|test| format!("{RULES}: no test {test}")));
    for (name, text) in code {
        let unknown: BTreeSet<&str> = rules_cited(text)
            .filter(|rule| !is_defined(&rules, rule))
            .collect();
        violations.extend(
            unknown
                .iter()
                .map(|rule| format!("{name}: {rule} is not in {RULES}")),
        );
    }
    Ok(violations)
}

fn documents(root: &Path) -> Result<Vec<String>> {
    let mut names: Vec<String> = DOCUMENTS.map(str::to_owned).to_vec();
    for folder in [
        "bench/results",
        "contributing",
        "decisions",
        "docs",
        "docs/kubernetes",
        "docs/networks",
        "docs/reference",
        "docs/servers",
    ] {
        for entry in fs::read_dir(root.join(folder)).context("list docs")? {
            let path = Path::new(folder).join(entry.context("list docs")?.file_name());
            if path.extension().is_some_and(|kind| kind == "md") {
                names.push(path.display().to_string());
            }
        }
    }
    names.sort();
    Ok(names)
}

fn read(root: &Path, name: &str) -> Result<String> {
    fs::read_to_string(root.join(name)).with_context(|| format!("read {name}"))
}

/// The targets of a document's links to this project's files.
pub(crate) fn links(text: &str) -> impl Iterator<Item = &str> {
    let all = text.split("](").skip(1);
    all.filter_map(|it| it.split(')').next()).filter(|link| {
        // Asterisk's template and append sections, and regular expressions, look like Markdown links.
        let is_template = text.contains(&format!("[{link}](!)"));
        !is_template && !link.contains("://") && !link.starts_with(['!', '+', '['])
    })
}

/// Links of the document to files and headings that are not there.
fn dead_links(root: &Path, name: &str, text: &str) -> Result<std::vec::IntoIter<String>> {
    let folder = Path::new(name).parent().unwrap_or(Path::new(""));
    let mut dead = Vec::new();
    for link in links(text) {
        let (path, heading) = link.split_once('#').unwrap_or((link, ""));
        let target = if path.is_empty() {
            Path::new(name).to_owned()
        } else {
            folder.join(path)
        };
        let target = root.join(target);
        let has_heading = || -> Result<bool> {
            let text = fs::read_to_string(&target).context("read what a link leads to")?;
            let headings = text.lines().filter(|line| line.starts_with('#'));
            Ok(headings.map(anchor).any(|anchor| anchor == heading))
        };
        if !target.exists() || (!heading.is_empty() && !has_heading()?) {
            dead.push(link.to_owned());
        }
    }
    Ok(dead.into_iter())
}

/// One line for each alert whose annotation `runbook` is missing or leads nowhere.
fn dead_runbooks(root: &Path, file: &str, alerts: &str) -> Result<Vec<String>> {
    let mut violations = Vec::new();
    for rule in alerts.split("- alert: ").skip(1) {
        let name = rule.lines().next().unwrap_or_default();
        let mut lines = rule.lines();
        match lines.find_map(|line| line.trim().strip_prefix("runbook: ")) {
            None => violations.push(format!("{file}: {name} has no runbook")),
            Some(link) => violations.extend(
                dead_links(root, "README.md", &format!("]({link})"))?
                    .map(|link| format!("{file}: {name}: nothing is at {link}")),
            ),
        }
    }
    Ok(violations)
}

/// GitHub's anchor for a heading: lowercase, hyphens for spaces, other punctuation removed.
fn anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase();
    let kept = title.chars().filter_map(|char| match char {
        ' ' => Some('-'),
        '-' | '_' => Some(char),
        _ => char.is_alphanumeric().then_some(char),
    });
    kept.collect()
}

/// Backticked names in `rules` that look like rule tests but match no function.
fn unknown_tests<'a>(
    rules: &'a str,
    code: &'a [(String, String)],
) -> impl Iterator<Item = &'a str> {
    let names = rules.split('`').skip(1).step_by(2);
    let tests = names.filter(|name| {
        let digits = name.trim_start_matches(['r', 'i']);
        digits.len() < name.len() && digits.starts_with(|char: char| char.is_ascii_digit())
    });
    tests.filter(|test| {
        let function = format!("fn {test}(");
        !code.iter().any(|(_, text)| text.contains(&function))
    })
}

/// The rule IDs in comments: an R or I followed by a number.
fn rules_cited(text: &str) -> impl Iterator<Item = &str> {
    let comments = text.lines().filter_map(|line| line.split_once("//"));
    let words = comments.flat_map(|(_, comment)| {
        comment.split(|char: char| !char.is_alphanumeric() && char != '_')
    });
    words.filter(|word| {
        let number = word.strip_prefix(['R', 'I']).unwrap_or_default();
        matches!(number.len(), 1 | 2) && number.bytes().all(|byte| byte.is_ascii_digit())
    })
}

/// Whether `rules` defines `rule`, in bold or as a heading.
fn is_defined(rules: &str, rule: &str) -> bool {
    let forms = [
        format!("**{rule} "),
        format!("**{rule}**"),
        format!("## {rule}:"),
    ];
    forms.iter().any(|form| rules.contains(form))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heading_has_the_anchor_that_links_use() {
        assert_eq!(
            anchor("## Folders, and several ConfigMaps"),
            "folders-and-several-configmaps"
        );
        assert_eq!(anchor("# R13: seats"), "r13-seats");
    }

    #[test]
    fn alert_without_a_heading_of_the_manual_is_reported() {
        let alerts = "- alert: Good\n  runbook: docs/troubleshooting.md#reasons\n\
                      - alert: Moved\n  runbook: docs/troubleshooting.md#gone\n- alert: Bare\n";
        let found = dead_runbooks(
            &pbx_tests::test_cluster::repository(),
            "alerts.yaml",
            alerts,
        )
        .unwrap();
        let names: Vec<_> = found.iter().map(|line| line.split(' ').nth(1)).collect();
        assert_eq!(names, [Some("Moved:"), Some("Bare")]);
    }

    #[test]
    fn rules_are_found_in_comments_alone() {
        let text = "/// R4, and (I2).\nlet R5 = 1; // R15: so\n";
        assert_eq!(rules_cited(text).collect::<Vec<_>>(), ["R4", "I2", "R15"]);
    }

    #[test]
    fn cited_test_that_does_not_exist_is_reported() {
        let code = [("a.rs".to_owned(), "fn r1_here() {}".to_owned())];
        let rules = "| `r1_here` | `r2_gone` | `rivals.rs` |";
        assert_eq!(unknown_tests(rules, &code).collect::<Vec<_>>(), ["r2_gone"]);
    }
}
