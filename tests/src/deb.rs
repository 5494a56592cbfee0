//! Builds the Debian package from the programs and the files of packaging/, with dpkg-deb. `cargo xtask dist` and the tests share it.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::images::Architecture;
use crate::progress::output_of;
use crate::test_cluster::repository;

const PROGRAMS: [&str; 4] = ["pbx-ami", "pbx-guard", "pbx-sidecar", "pbxctl"];
const SCRIPTS: [&str; 3] = ["postinst", "postrm", "prerm"];
/// One program is all services, by the name that it is called with.
const SERVICE_PROGRAM: &str = "pbx-service";
const SERVICES: [&str; 2] = ["gui", "mariadb"];
/// The only file of the package that an administrator may edit.
const NEEDRESTART: &str = "etc/needrestart/conf.d/pbx-ha.conf";
const DOC: &str = "usr/share/doc/pbx-ha";
/// Files of the repository, and their places.
#[rustfmt::skip]
const FILES: [(&str, &str); 20] = [
    ("CHANGELOG.md", "usr/share/doc/pbx-ha/CHANGELOG.md"),
    ("README.md", "usr/share/doc/pbx-ha/README.md"),
    ("examples/systemd/pbx-ha-asterisk.service", "usr/lib/systemd/system/pbx-ha-asterisk.service"),
    ("examples/systemd/pbx-ha-sidecar.service", "usr/lib/systemd/system/pbx-ha-sidecar.service"),
    ("examples/systemd/pbx-ha-services.service", "usr/lib/systemd/system/pbx-ha-services.service"),
    ("packaging/completions/pbxctl.bash", "usr/share/bash-completion/completions/pbxctl"),
    ("packaging/completions/pbxctl.fish", "usr/share/fish/vendor_completions.d/pbxctl.fish"),
    ("packaging/completions/pbxctl.zsh", "usr/share/zsh/vendor-completions/_pbxctl"),
    ("packaging/deb/copyright", "usr/share/doc/pbx-ha/copyright"),
    ("packaging/deb/init-functions", "usr/lib/lsb/init-functions.d/30-pbx-ha"),
    ("packaging/deb/lintian-overrides", "usr/share/lintian/overrides/pbx-ha"),
    ("packaging/deb/mariadb-firewall.conf", "usr/lib/systemd/system/mariadb.service.d/pbx-ha-firewall.conf"),
    ("packaging/deb/mariadb-stops-last.conf", "usr/lib/systemd/system/mariadb.service.d/pbx-ha.conf"),
    ("packaging/deb/needrestart.conf", NEEDRESTART),
    ("packaging/deb/nftables-keeps-mariadb-closed.conf", "usr/lib/systemd/system/nftables.service.d/pbx-ha.conf"),
    ("packaging/deb/not-in-a-cluster.conf", "usr/lib/systemd/system/freepbx.service.d/pbx-ha.conf"),
    ("packaging/deb/not-in-a-cluster.conf", "usr/lib/systemd/system/issabelpbx.service.d/pbx-ha.conf"),
    ("packaging/services/pbx-ha-fwconsole.service", "usr/lib/systemd/system/pbx-ha-fwconsole.service"),
    ("packaging/services/start-daemons.php", "usr/lib/pbx-ha/start-daemons.php"),
    ("packaging/sidecar.yaml", "usr/share/doc/pbx-ha/examples/sidecar.yaml"),
];

/// The package's rules for Prometheus: those for servers, and the chart's last group, which needs no operator.
pub fn server_alerts() -> Result<String> {
    let read = |path: &'static str| fs::read_to_string(repository().join(path)).context(path);
    let chart = read("charts/pbx-ha/files/alerts.yaml")?;
    let nodes = chart.find("- name: pbx-ha-nodes\n");
    let nodes = nodes.context("the chart has no group pbx-ha-nodes")?;
    Ok(read("examples/systemd/alerts.yaml")? + &chart[nodes..])
}

/// Writes `pbx-ha_VERSION_ARCHITECTURE.deb` into the folder `out`. `licences` has the licence texts of all that is in the programs,
/// and `html` the manual as a site.
pub fn build(
    programs: &Path,
    architecture: &str,
    licences: &Path,
    html: Option<&Path>,
    out: &Path,
) -> Result<PathBuf> {
    let scratch = tempfile::tempdir().context("create a scratch folder")?;
    let root = scratch.path();
    // A pre-release sorts before its release.
    let version = env!("CARGO_PKG_VERSION").replace('-', "~");
    let (maintainer, date) = (maintainer()?, last_commit("%cD")?);
    for name in PROGRAMS {
        copy(
            &programs.join(name),
            &root.join("usr/bin").join(name),
            0o755,
        )?;
    }
    let own = root.join("usr/lib/pbx-ha");
    copy(
        &programs.join(SERVICE_PROGRAM),
        &own.join(SERVICE_PROGRAM),
        0o755,
    )?;
    for name in SERVICES {
        symlink(SERVICE_PROGRAM, own.join(name)).with_context(|| format!("link {name}"))?;
    }
    copy(
        &repository().join("packaging/deb/asterisk"),
        &own.join("asterisk"),
        0o755,
    )?;
    copy(licences, &root.join(DOC).join("third-party.txt"), 0o644)?;
    output_of(
        Command::new("cp")
            .args(["--recursive", "--dereference", "--parents"])
            .args([
                "bench/results",
                "contributing",
                "decisions",
                "docs",
                "examples",
            ])
            .arg(root.join(DOC))
            .current_dir(repository()),
    )?;
    if let Some(html) = html {
        let mut copy = Command::new("cp");
        copy.arg("--recursive").arg(html);
        output_of(copy.arg(root.join(DOC).join("html")))?;
    }
    for (source, target) in FILES {
        copy(&repository().join(source), &root.join(target), 0o644)?;
    }
    let shared = root.join("usr/share/pbx-ha");
    fs::create_dir_all(&shared).context("create the folder of the alerts")?;
    fs::write(shared.join("alerts.yaml"), server_alerts()?).context("write the alerts")?;
    let changelog = format!(
        "pbx-ha ({version}) stable; urgency=medium\n\n  * See /usr/share/doc/pbx-ha/CHANGELOG.md.\n\n -- {maintainer}  {date}\n"
    );
    fs::write(root.join(DOC).join("changelog"), changelog).context("write the changelog")?;
    let shell =
        |script: &str| output_of(Command::new("sh").args(["-ec", script]).current_dir(root));
    shell(&format!("gzip -9n {DOC}/changelog {DOC}/third-party.txt"))?;
    let size = shell("du --summarize --apparent-size --block-size=1K usr | cut -f1")?;
    let packaging = repository().join("packaging/deb");
    for name in SCRIPTS {
        copy(
            &packaging.join(name),
            &root.join("DEBIAN").join(name),
            0o755,
        )?;
    }
    fs::write(root.join("DEBIAN/conffiles"), format!("/{NEEDRESTART}\n"))
        .context("write conffiles")?;
    let control = fs::read_to_string(packaging.join("control")).context("read control")?;
    let fields = format!(
        "Version: {version}\nArchitecture: {architecture}\nMaintainer: {maintainer}\nInstalled-Size: {}\nSection:",
        size.trim()
    );
    let control = control.replacen("Section:", &fields, 1);
    fs::write(root.join("DEBIAN/control"), control).context("write control")?;
    shell(
        "find usr -type f | LC_ALL=C sort | xargs md5sum > DEBIAN/md5sums; chmod -R u=rwX,go=rX .",
    )?;
    let package = out.join(format!("pbx-ha_{version}_{architecture}.deb"));
    // Only the tests' unoptimised programs are linked so, and gzip would take ten seconds for them.
    let is_unoptimised = Architecture::NATIVE.is_linked_dynamically(&programs.join(PROGRAMS[0]))?;
    let compression: &[&str] = if is_unoptimised {
        &["-Znone"]
    } else {
        &["-Zgzip", "-z6"]
    };
    output_of(
        Command::new("dpkg-deb")
            .env("SOURCE_DATE_EPOCH", last_commit("%ct")?)
            .args(compression)
            .args(["--root-owner-group", "--build"])
            .args([root, &package]),
    )
    .context("build the package (this needs Debian's dpkg-deb)")?;
    Ok(package)
}

/// Whoever builds it: by Debian's variables, or else the last commit's committer.
fn maintainer() -> Result<String> {
    match (std::env::var("DEBFULLNAME"), std::env::var("DEBEMAIL")) {
        (Ok(name), Ok(address)) => Ok(format!("{name} <{address}>")),
        _ => last_commit("%cn <%ce>"),
    }
}

fn last_commit(format: &str) -> Result<String> {
    let mut git = Command::new("git");
    git.current_dir(repository())
        .args(["log", "-1", &format!("--format={format}")]);
    let text =
        output_of(&mut git).context("the package takes its date from git: build it in a clone")?;
    Ok(text.trim().to_owned())
}

fn copy(source: &Path, target: &Path, mode: u32) -> Result<()> {
    let folder = target.parent().expect("a file is in a folder");
    fs::create_dir_all(folder)
        .and_then(|()| fs::copy(source, target))
        .and_then(|_| fs::set_permissions(target, Permissions::from_mode(mode)))
        .with_context(|| format!("copy {}", source.display()))
}
