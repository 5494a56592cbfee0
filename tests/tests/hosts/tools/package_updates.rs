//! The images of a release after Debian has published newer packages. A folder stands for that archive, beside the real one.

mod extended {
    use std::fs;
    use std::path::Path;
    use std::process::Command;

    use pbx_tests::asterisk_chroot;
    use pbx_tests::images::debian::Package;
    use pbx_tests::images::{Architecture, Image, ProjectImages, images_for, update_packages};
    use pbx_tests::programs;
    use pbx_tests::progress::output_of;

    /// Names the archive's folder, for the run that has a cache of its own.
    const ARCHIVE: &str = "PBXHA_TEST_ARCHIVE";
    /// Both images have this library.
    const LIBRARY: &str = "libjansson4";
    const FIX: &str = "end of the fixed library";
    /// Publishes a package in the folder `$0`, with a text at the end of each library. Arguments: the root file system, the package, its version, the text.
    const PUBLISH: &str = r#"
        cd "$0"
        chroot "$1" sh -c "cd /tmp && apt-get update && apt-get download $2"
        dpkg-deb --raw-extract "$1/tmp/$2"_*.deb "$2"
        sed -i "s/^Version: .*/Version: $3/" "$2/DEBIAN/control"
        find "$2" -type f -name 'lib*.so.*' | while read -r file; do printf %s "$4" >> "$file"; done
        dpkg-deb -Znone --build "$2"
        rm -r "$2" "$1/tmp/$2"_*.deb
        { dpkg-deb --field "$2.deb"; printf 'Filename: ./%s\nSize: %s\nSHA256: %.64s\n\n' "$2.deb" "$(stat -c %s "$2.deb")" "$(sha256sum "$2.deb")"; } >> Packages
        cp --archive --parents "$0" "$1"
    "#;

    #[test]
    fn both_images_get_the_packages_of_the_day_and_the_tag_follows_asterisk() {
        match std::env::var_os(ARCHIVE) {
            Some(archive) => build_before_and_after_updates(Path::new(&archive)),
            None => run_again_with_a_cache_of_its_own(),
        }
    }

    /// The cache is named by the environment, which a test cannot change for itself. It begins with a copy of the bootstrapped Debian.
    fn run_again_with_a_cache_of_its_own() {
        let (folder, rootfs) = (
            tempfile::tempdir().unwrap(),
            asterisk_chroot::rootfs().unwrap(),
        );
        let [root, archive] = ["root", "archive"].map(|name| folder.path().join(name));
        output_of(Command::new("cp").arg("--archive").args([&rootfs, &root])).unwrap();
        let source = format!("deb [trusted=yes] copy:{} ./\n", archive.display());
        fs::write(root.join("etc/apt/sources.list.d/updates.list"), source).unwrap();
        for place in [
            archive.clone(),
            root.join(archive.strip_prefix("/").unwrap()),
        ] {
            fs::create_dir_all(&place).unwrap();
            fs::write(place.join("Packages"), "").unwrap();
        }
        let mut test = Command::new(std::env::current_exe().unwrap());
        test.args(["--exact", std::thread::current().name().unwrap()]);
        test.env("XDG_CACHE_HOME", folder.path())
            .env(ARCHIVE, archive);
        let run = test.env(asterisk_chroot::VARIABLE, root).output().unwrap();
        let printed = String::from_utf8_lossy(&run.stdout);
        assert!(printed.contains("1 passed"), "{printed}");
    }

    fn build_before_and_after_updates(archive: &Path) {
        let folder = tempfile::tempdir().unwrap();
        // As `dist` does.
        let build = |name: &str| -> ProjectImages {
            let (native, archives) = (Architecture::NATIVE, folder.path().join(name));
            update_packages(native).unwrap();
            images_for(native, &programs::folder().unwrap(), "", &archives).unwrap()
        };
        let publish = |package: &str, version: &str| {
            let mut shell = Command::new("sh");
            shell.args(["-ec", PUBLISH]).arg(archive);
            shell.arg(asterisk_chroot::rootfs().unwrap());
            output_of(shell.args([package, version, FIX])).unwrap();
        };
        let has_fix = |image: &Image| {
            let files = image
                .files(|path| path.contains("/libjansson.so."))
                .unwrap();
            files.values().any(|file| file.ends_with(FIX.as_bytes()))
        };

        let before = build("before");
        assert_eq!([&before.asterisk, &before.sidecar].map(has_fix), [false; 2]);
        let major = version_in(&before.asterisk, "asterisk");
        assert!(major.starts_with(&format!("1:{}.", before.asterisk.tag())));
        // Another digest would replace the pods for nothing.
        assert_eq!(build("again").asterisk.digest, before.asterisk.digest);

        let fixed = version_in(&before.sidecar, LIBRARY) + "+fix1";
        publish(LIBRARY, &fixed);
        publish("asterisk", "1:99.0.0-1");
        let after = build("after");
        for image in [&after.asterisk, &after.sidecar] {
            assert_eq!(version_in(image, LIBRARY), fixed, "{}", image.reference);
            assert!(has_fix(image), "{}", image.reference);
        }
        assert_eq!(after.asterisk.reference, "localhost/pbx-ha/asterisk:99");

        fs::remove_dir_all(archive).unwrap();
        let unreachable = update_packages(Architecture::NATIVE).unwrap_err();
        assert!(unreachable.to_string().contains("Debian's archive"));
    }

    fn version_in(image: &Image, name: &str) -> String {
        let packages = Package::all_of_image(image).unwrap();
        let package = packages.iter().find(|it| it.name() == name).unwrap();
        package.field("Version").to_owned()
    }
}
