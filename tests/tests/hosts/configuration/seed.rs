//! What `pbx-guard seed` could not copy from an image reaches the report.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

use pbx_tests::bare_hosts::{BareHosts, BareSettings};
use pbx_tests::cluster::wait_until;
use pbx_tests::progress::output_of;
use pbx_tests::{asterisk_chroot, programs};
use rustix::process::Signal;

use crate::SHORT_TIMEOUT;

#[test]
fn files_of_the_image_that_the_pods_user_may_not_read_are_a_problem() {
    let pod = tempfile::tempdir().unwrap();
    let path = |name: &str| pod.path().join(name);
    let defaults = asterisk_chroot::rootfs().unwrap().join("etc/asterisk");
    output_of(
        Command::new("cp")
            .arg("--archive")
            .arg(&defaults)
            .arg(path("etc")),
    )
    .unwrap();
    output_of(Command::new("chmod").args(["-R", "a+rX"]).arg(path("etc"))).unwrap();
    for (folder, mode) in [("", 0o777), ("etc/keys", 0o750), ("lib", 0o750)] {
        fs::create_dir_all(path(folder)).unwrap();
        fs::set_permissions(path(folder), Permissions::from_mode(mode)).unwrap();
    }
    // Another user may not reach the build's folder.
    let guard = programs::folder().unwrap().join("pbx-guard");
    output_of(Command::new(guard).arg("install").arg(pod.path())).unwrap();
    let mut seed = Command::new(path("pbx-guard"));
    seed.uid(65534)
        .gid(65534)
        .env("PBXHA_LASTING_VOLUME", path("volume"));
    output_of(
        seed.arg("seed")
            .args(["etc", "defaults", "lib", "volume"].map(path)),
    )
    .unwrap();

    let hosts = BareHosts::start_with(BareSettings {
        sections: ["{}", "voteOnly: true", "voteOnly: true"]
            .map(Into::into)
            .into(),
        ..BareSettings::plain("seeded", 3)
    })
    .unwrap();
    hosts.wait_healthy(4 * SHORT_TIMEOUT).unwrap();
    assert_eq!(hosts.report(0).unwrap().asterisk.missing, [""; 0]);
    let file = hosts.folder(0).join("sidecar.yaml");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(
        file,
        text.replace(
            defaults.to_str().unwrap(),
            path("defaults").to_str().unwrap(),
        ),
    )
    .unwrap();
    hosts.sidecar(0).unwrap().signal(Signal::KILL).unwrap();

    let named = ["etc/keys", "lib/"]
        .map(|name| format!("{} (permission denied)", path(name).display()))
        .join(", ");
    wait_until("the files to be named", SHORT_TIMEOUT, || {
        let problem = hosts.report(0).ok().and_then(|report| report.problem);
        Ok(problem
            .is_some_and(|it| it.reason == "AsteriskIncomplete" && it.message.contains(&named)))
    })
    .unwrap();
}
