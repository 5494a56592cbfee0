//! Links in real folders.

use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use tempfile::TempDir;

use super::*;

/// The folders `spool`, `disk` and `secrets`, each with a `file` that holds the folder's name, and an `empty` folder. Only `spool` is allowed.
fn machine(targets: LinkTargets) -> (TempDir, Confinement) {
    let home = tempfile::tempdir().unwrap();
    for name in ["spool", "disk", "secrets"] {
        fs::create_dir_all(home.path().join(name).join("empty")).unwrap();
        fs::write(home.path().join(name).join("file"), name).unwrap();
    }
    let mut confinement = Confinement::default();
    confinement.allow(&home.path().join("spool"), targets);
    confinement.hide(&home.path().join("secrets/file"));
    (home, confinement)
}

fn use_file(file: &Path, own: &Path) -> Vec<io::Result<()>> {
    vec![
        read(file).map(drop),
        metadata(file).map(drop),
        copy(file, own).map(drop),
        copy(own, file).map(drop),
        write(file, "changed"),
        open_or_create(file).map(drop),
        set_permissions(file, Permissions::from_mode(0o600)),
        chown(file, None, None),
    ]
}

fn use_folder(folder: &Path, own: &Path) -> Vec<io::Result<()>> {
    let at = |name| folder.join(name);
    let mut results = use_file(&at("file"), own);
    results.extend([
        read_dir(folder).map(drop),
        File::options()
            .read(true)
            .open_no_follow(at("file"))
            .map(drop),
        symlink_metadata(at("file")).map(drop),
        lchown(at("file"), None, None),
        create_new(at("new")).map(drop),
        create_dir(at("folder")),
        create_dir_all(at("one/two")),
        symlink("file", at("link")),
        read_link(at("link")).map(drop),
        hard_link(at("file"), own.with_extension("hard")),
        rename(at("file"), own),
        rename(own, at("file")),
        remove_file(at("file")),
        remove_dir(at("empty")),
        remove_dir_all(at("one")),
    ]);
    results
}

#[track_caller]
fn assert_all(results: Vec<io::Result<()>>, expected: Result<(), ErrorKind>) {
    for (number, result) in results.into_iter().enumerate() {
        assert_eq!(result.map_err(|error| error.kind()), expected, "{number}");
    }
}

const REFUSED: Result<(), ErrorKind> = Err(ErrorKind::PermissionDenied);

#[test]
fn no_operation_leaves_the_folder_by_a_link_dots_or_an_absolute_path() {
    for (targets, outside) in [
        (LinkTargets::Shared, "disk"),
        (LinkTargets::OtherDisks, "secrets"),
    ] {
        let (home, confinement) = machine(targets);
        let (spool, outside) = (home.path().join("spool"), home.path().join(outside));
        let (own, dots) = (
            spool.join("file"),
            Path::new("..").join(outside.file_name().unwrap()),
        );
        confinement.apply_to_thread();
        symlink(outside.join("file"), spool.join("to-file")).unwrap();
        symlink(&outside, spool.join("absolute")).unwrap();
        symlink(&dots, spool.join("relative")).unwrap();
        symlink("relative", spool.join("chain")).unwrap();
        symlink(outside.join("new"), spool.join("dangling")).unwrap();
        assert_eq!(recent_refusal(), None);
        assert_all(use_file(&spool.join("to-file"), &own), REFUSED);
        assert!(
            recent_refusal()
                .unwrap()
                .contains("to-file is not followed")
        );
        for path in [
            "absolute".into(),
            "relative".into(),
            "chain".into(),
            dots,
            outside.clone(),
        ] {
            assert_all(use_folder(&spool.join(path), &own), REFUSED);
        }
        write(spool.join("dangling"), "").unwrap_err();
        remove_dir_all(&spool).unwrap();
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 2);
    }
}

#[test]
fn every_operation_follows_an_allowed_link() {
    for (targets, target) in [
        (LinkTargets::Shared, "spool/moved"),
        (LinkTargets::OtherDisks, "moved"),
    ] {
        let (home, confinement) = machine(targets);
        let at = |name| home.path().join(name);
        fs::rename(at("disk"), at(target)).unwrap();
        // As /var/run, or a whole spool on another disk.
        fs::rename(at("spool"), at("real")).unwrap();
        unix::symlink("real", at("spool")).unwrap();
        confinement.apply_to_thread();
        symlink(at(target), at("spool/link")).unwrap();
        symlink("link/file", at("spool/to-file")).unwrap();
        assert_all(use_file(&at("spool/to-file"), &at("spool/file")), Ok(()));
        assert_all(use_folder(&at("spool/link"), &at("spool/file")), Ok(()));
        assert_eq!(recent_refusal(), None);
    }
}

#[test]
fn another_disk_leads_on_neither_to_secrets_nor_to_the_system() {
    let (home, confinement) = machine(LinkTargets::OtherDisks);
    let link = home.path().join("spool/disk/link");
    confinement.apply_to_thread();
    symlink("../disk", link.parent().unwrap()).unwrap();
    for target in ["../secrets/file", "..", "/", "/etc", "/proc/self"] {
        symlink(target, &link).unwrap();
        assert_all(vec![metadata(&link).map(drop)], REFUSED);
        remove_file(&link).unwrap();
    }
}

#[test]
fn disk_of_another_user_is_refused() {
    for (offset, expected) in [(0, Ok(())), (1, REFUSED)] {
        let (home, mut confinement) = machine(LinkTargets::OtherDisks);
        let link = home.path().join("spool/link");
        confinement.require_disk_owner(fs::metadata(&home).unwrap().uid() + offset);
        confinement.apply_to_thread();
        symlink("../disk", &link).unwrap();
        assert_all(vec![read(link.join("file")).map(drop)], expected);
    }
}

#[test]
fn administrators_link_leads_anywhere_but_to_a_secret() {
    let (home, mut confinement) = machine(LinkTargets::Any);
    let link = home.path().join("spool/link");
    confinement.hide_from_shared(&home.path().join("disk/file"));
    confinement.apply_to_thread();
    symlink("../disk", &link).unwrap();
    symlink("../secrets", link.join("secrets")).unwrap();
    assert_eq!(read(link.join("file")).unwrap(), b"disk");
    assert_all(vec![read(link.join("secrets/file")).map(drop)], REFUSED);
}

#[test]
fn folder_that_is_swapped_with_a_link_never_gives_the_secret() {
    let (home, confinement) = machine(LinkTargets::OtherDisks);
    let at = |name| home.path().join(name);
    fs::rename(at("disk"), at("spool/one")).unwrap();
    symlink("../secrets", at("spool/other")).unwrap();
    symlink("one", at("spool/allowed")).unwrap();
    confinement.apply_to_thread();
    let is_done = AtomicBool::new(false);
    let texts: Vec<String> = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                renameat_with(
                    CWD,
                    at("spool/one"),
                    CWD,
                    at("spool/other"),
                    RenameFlags::EXCHANGE,
                )
                .unwrap();
            }
        });
        let names = ["spool/one/file", "spool/other/file", "spool/allowed/file"].repeat(5000);
        let texts = names
            .into_iter()
            .flat_map(|name| read_to_string(at(name)))
            .collect();
        is_done.store(true, Ordering::Relaxed);
        texts
    });
    assert!(!texts.is_empty() && texts.iter().all(|text| text == "disk"));
}

#[test]
fn kernel_without_openat2_follows_no_link_either() {
    let (home, _) = machine(LinkTargets::Shared);
    let spool = home.path().canonicalize().unwrap().join("spool");
    symlink(".", spool.join("link")).unwrap();
    let open = |name| pinned::open_name_by_name(&spool.join(name)).err();
    assert_eq!(
        ["file", "link", "link/file"].map(open),
        [None, Some(Errno::LOOP), Some(Errno::LOOP)]
    );
}
