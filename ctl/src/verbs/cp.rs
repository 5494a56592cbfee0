//! `cp FILE :PATH` and `cp :PATH FILE`: copies one file to or from the active's pod.

use std::fs::File;
use std::io::sink;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use pbx_crds::copied_folders::{ALWAYS, SOUNDS, VOICEMAIL};

use crate::Outcome;
use crate::action::Done;
use crate::cluster::Cluster;
use crate::cluster::resource::Resource;
use crate::options::Options;

/// Takes the path, the file's own name and its length. Asterisk must not play half a file, and replication passes over the temporary name.
const WRITE: &str = r#"to=$1; case $to in */) to=$to$2 ;; *) [ ! -d "$to" ] || to=$to/$2 ;; esac
    mkdir -p "${to%/*}"; part=${to%/*}/pbx-ha-cp-$$; trap 'rm -f "$part"' EXIT
    head -c "$3" > "$part"; [ "$(wc -c < "$part")" -eq "$3" ] || { echo it did not arrive whole >&2; exit 1; }
    [ ! -x "$to" ] && [ "$(head -c 2 "$part")" != '#!' ] || chmod +x "$part"
    sync "$part"; mv "$part" "$to""#;

#[derive(Args)]
#[command(after_help = "Example: cp welcome.wav :/var/lib/asterisk/sounds/custom/")]
pub struct Arguments {
    /// A file here, or :/PATH on the active
    from: String,
    /// A file or a directory on the other side
    to: String,
}

pub fn run(arguments: &Arguments, options: &Options) -> Result<Outcome> {
    let Arguments { from, to } = arguments;
    let [is_from_pod, is_to_pod] = [from, to].map(|it| it.starts_with(":/"));
    ensure!(
        is_from_pod != is_to_pod,
        "write the path on the active, and only that, with a colon before it, such as :/var/lib/asterisk/sounds/custom/"
    );
    let cluster = Cluster::one(options, None)?;
    let Cluster::Kubernetes(resource) = &cluster else {
        bail!("this is for Kubernetes: on a server, copy the file to its place on the active");
    };
    let name = Path::new(from).file_name().and_then(|it| it.to_str());
    let name = name.with_context(|| format!("{from} names no file"))?;
    let active = cluster.named_or_active(None)?;
    let (copied, way) = if is_to_pod {
        (upload(resource, &active, from, &to[1..], name), "to")
    } else {
        (download(resource, &active, &from[1..], to, name), "from")
    };
    copied.with_context(|| format!("cannot copy {name} {way} {active}"))?;
    Done::print(options, format!("{name} is copied {way} {active}."))
}

fn upload(resource: &Resource, pod: &str, from: &str, to: &str, name: &str) -> Result<()> {
    let added = resource.object["spec"]["asterisk"]["copiedFolders"].as_array();
    let added: Vec<_> = added
        .into_iter()
        .flatten()
        .filter_map(|it| it.as_str())
        .collect();
    ensure!(
        is_replicated(Path::new(to), &added),
        "{to} is not replicated, so the file would be gone after a failover: use {SOUNDS}/custom, or add its directory to spec.asterisk.copiedFolders. \
         Asterisk's configuration goes by apply -f"
    );
    let mut file = File::open(from)?;
    let found = file.metadata()?;
    ensure!(found.is_file(), "it is no file: copy the files one by one");
    let words = ["sh", "-ec", WRITE, "sh", to, name, &found.len().to_string()];
    let mut errors = Vec::new();
    let code = (resource.api).exec(pod, &words, Some(&mut file), (&mut sink(), &mut errors))?;
    check(code, &errors)
}

fn download(resource: &Resource, pod: &str, from: &str, to: &str, name: &str) -> Result<()> {
    let mut to = Path::new(to).to_owned();
    if to.is_dir() {
        to.push(name);
    }
    let directory = to.parent().filter(|it| *it != Path::new(""));
    let file = tempfile::NamedTempFile::new_in(directory.unwrap_or(Path::new(".")));
    let mut file = file.with_context(|| format!("cannot write {}", to.display()))?;
    let mut errors = Vec::new();
    let code = (resource.api).exec(pod, &["cat", "--", from], None, (&mut file, &mut errors))?;
    check(code, &errors)?;
    file.persist(to)?;
    Ok(())
}

fn check(code: u8, errors: &[u8]) -> Result<()> {
    ensure!(code == 0, "{}", String::from_utf8_lossy(errors).trim());
    Ok(())
}

fn is_replicated(path: &Path, added: &[&str]) -> bool {
    let in_sounds = path.strip_prefix(SOUNDS).ok();
    let is_prompt = in_sounds.is_some_and(|it| it.iter().nth(1) == Some("custom".as_ref()));
    let mut folders = ALWAYS.iter().chain(added).chain([&VOICEMAIL]);
    path.iter().all(|it| it != "..") && (is_prompt || folders.any(|it| path.starts_with(it)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_goes_only_where_a_failover_keeps_it() {
        for (path, expected) in [
            ("/var/lib/asterisk/sounds/fr/custom/a.wav", true),
            ("/var/lib/asterisk/agi-bin/", true),
            (
                "/var/spool/asterisk/voicemail/default/100/unavail.wav",
                true,
            ),
            ("/var/lib/asterisk/sounds/en/a.wav", false),
            ("/var/lib/asterisk/moh/../a.wav", false),
            ("/etc/asterisk/pjsip.conf", false),
        ] {
            let found = is_replicated(Path::new(path), &["/var/lib/asterisk/agi-bin"]);
            assert_eq!(found, expected, "{path}");
        }
    }
}
