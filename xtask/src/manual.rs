//! `cargo xtask manual`: builds the manual into a site with search, by mdBook. The site has README.md and every file that can be reached from it by links.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Component, Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use pbx_tests::progress::output_of;
use pbx_tests::test_cluster::repository;
use pbx_tests::tools::rust_program;

use crate::citations::links;

const VERSION: &str = "0.5.2";
/// The parts of the table of contents, and the folders of their pages. Other pages come last.
const PARTS: [(&str, &[&str]); 5] = [
    ("Kubernetes", &["docs/kubernetes"]),
    ("Servers", &["docs/servers"]),
    ("Subjects", &["docs", "docs/networks"]),
    ("Reference", &["docs/reference"]),
    ("Benchmarks", &["bench/results"]),
];
const FRONT_PAGES: [&str; 2] = ["README.md", "docs/README.md"];
/// The default preprocessors would rename each README.md, and not the links to it.
const SETTINGS: &str = r#"
[book]
title = "pbx-ha"

[build]
create-missing = false
use-default-preprocessors = false

[output.html]
no-section-label = true
smart-punctuation = false
print.enable = false
fold = { enable = true, level = 0 }
"#;

/// Replaces the folder `site`.
pub(crate) fn build(site: &Path) -> Result<()> {
    let book = tempfile::tempdir().context("make a folder for the manual's sources")?;
    let sources = book.path().join("src");
    let mut pages = BTreeMap::new();
    let mut files = vec![PathBuf::from(FRONT_PAGES[0])];
    while let Some(file) = files.pop() {
        let (source, copy) = (repository().join(&file), sources.join(&file));
        if copy.exists() || !source.is_file() {
            continue;
        }
        fs::create_dir_all(copy.parent().unwrap_or(&sources))
            .and_then(|()| fs::copy(&source, &copy))
            .with_context(|| format!("copy {}", file.display()))?;
        if file.extension().is_some_and(|it| it == "md") {
            let text = fs::read_to_string(&source).context("read a page")?;
            files.extend(targets(&file, &text));
            pages.insert(file, text);
        }
    }
    fs::write(sources.join("SUMMARY.md"), summary(&pages)).context("write SUMMARY.md")?;
    fs::write(book.path().join("book.toml"), SETTINGS).context("write book.toml")?;
    let mut mdbook = Command::new(rust_program("mdbook", VERSION)?);
    mdbook.arg("build").arg(book.path()).arg("--dest-dir");
    output_of(mdbook.arg(std::path::absolute(site)?)).map(drop)
}

/// The files that a page links to, from the top of the repository.
fn targets(page: &Path, text: &str) -> Vec<PathBuf> {
    let paths = links(text).filter_map(|link| link.split('#').next().filter(|it| !it.is_empty()));
    let resolve = |link| {
        let mut path = page.with_file_name("");
        for part in Path::new(link).components() {
            match part {
                Component::ParentDir => drop(path.pop()),
                Component::Normal(name) => path.push(name),
                _ => {}
            }
        }
        path
    };
    paths.map(resolve).collect()
}

/// mdBook's table of contents. A part's pages stand in the order in which its README.md, or else that of the manual, links to them.
fn summary(pages: &BTreeMap<PathBuf, String>) -> String {
    let mut left: Vec<&PathBuf> = pages.keys().collect();
    let entry = |page: &Path| {
        let title = pages[page].lines().find_map(|it| it.strip_prefix("# "));
        format!("[{}]({})", title.unwrap_or("Untitled"), page.display())
    };
    let mut text = String::from("# Summary\n\n");
    for page in left.extract_if(.., |it| FRONT_PAGES.map(Path::new).contains(&it.as_path())) {
        writeln!(text, "{}\n", entry(page)).ok();
    }
    for (title, folders) in PARTS.into_iter().chain([("The project", &[][..])]) {
        let is_in = |page: &mut &PathBuf| {
            let mut own = folders.iter().map(Path::new);
            folders.is_empty() || own.any(|it| page.parent() == Some(it))
        };
        let mut part: Vec<_> = left.extract_if(.., is_in).collect();
        let index = Path::new(folders.first().unwrap_or(&"")).join("README.md");
        let indexes = [index.as_path(), Path::new(FRONT_PAGES[1])].into_iter();
        let order: Vec<_> = indexes
            .filter_map(|it| Some(targets(it, pages.get(it)?)))
            .collect();
        let place = |page: &PathBuf| order.iter().flatten().position(|it| it == page);
        part.sort_by_key(|page| (**page != index, place(page).unwrap_or(usize::MAX)));
        writeln!(text, "- [{title}]()").ok();
        for page in part {
            writeln!(text, "  - {}", entry(page)).ok();
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_stand_in_the_order_of_their_index() {
        let pages = [
            ("README.md", "# Front"),
            ("SECURITY.md", "# Security"),
            ("docs/README.md", "# Manual\n[z](../docs/servers/z.md#top)"),
            ("docs/servers/a.md", "# A"),
            ("docs/servers/z.md", "# Z"),
        ];
        let text = summary(&pages.map(|(name, text)| (name.into(), text.into())).into());
        let titles = text.split(['[', ']']).skip(1).step_by(2);
        let titles = titles.collect::<Vec<_>>().join(",");
        assert!(titles.starts_with("Front,Manual,Kubernetes,Servers,Z,A,Subjects,"));
        assert!(titles.ends_with("The project,Security"), "{titles}");
    }
}
