//! The folder that `cargo xtask dist` writes, as its user takes it. A cluster pulls from it in `install::registry` on Kubernetes.

use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};

use pbx_tests::asterisk_chroot::image_tag;
use pbx_tests::images::{Image, images_of};
use pbx_tests::programs;
use pbx_tests::progress::output_of;
use pbx_tests::release_folder::{Registry, ReleaseFolder, dist};
use serde_json::Value;

const VERSION: &str = env!("CARGO_PKG_VERSION");

fn assert_images_are_the_tested_ones_with_licences(release: &ReleaseFolder) {
    let open = |name: &str| Image::open(&release.path.join(format!("images/{name}.tar"))).unwrap();
    let tested = images_of(&programs::folder().unwrap()).unwrap();
    for (name, tested) in ["asterisk", "operator", "sidecar"]
        .into_iter()
        .zip(tested.all())
    {
        assert_eq!(open(name).digest, tested.digest, "{name}");
    }
    let has = |image: &str, path: &str, words: &[&str]| {
        let file = open(image).files(|one| one == path).unwrap().remove(path);
        let text = String::from_utf8_lossy(&file.expect(path)).into_owned();
        for word in words {
            assert!(text.contains(word), "{path} of {image} lacks {word}");
        }
    };
    let linked = [
        "Apache License",
        "\ntokio 1.",
        "BoringSSL",
        "SQLite 3.",
        "GNU LESSER",
    ];
    has("operator", "usr/share/doc/pbx-ha/copyright", &linked);
    has("sidecar", "usr/share/doc/pbx-ha/copyright", &linked);
    has("sidecar", "usr/share/doc/nftables/copyright", &["GPL"]);
    has("sidecar", "usr/share/doc/libgmp10/copyright", &["GPL"]);
    has(
        "sidecar",
        "usr/share/common-licenses/GPL-2",
        &["GNU GENERAL"],
    );
    has("asterisk", "usr/share/doc/asterisk/copyright", &["Digium"]);
    let of_this_machine = |path: &str| ["etc/hostname", "etc/resolv.conf"].contains(&path);
    assert!(open("asterisk").files(of_this_machine).unwrap().is_empty());
}

fn assert_sbom_names_what_is_inside(release: &ReleaseFolder) {
    let sbom = fs::read(release.path.join(format!("pbx-ha-{VERSION}.cdx.json"))).unwrap();
    let sbom: Value = serde_json::from_slice(&sbom).unwrap();
    let holds = |part: &str, start: &str| {
        let mut parts = sbom["dependencies"].as_array().unwrap().iter();
        let part = parts.find(|one| one["ref"] == part).unwrap();
        let mut held = part["dependsOn"].as_array().unwrap().iter();
        held.any(|one| one.as_str().unwrap().starts_with(start))
    };
    assert!(holds("programs-amd64", "pkg:cargo/tokio@1."));
    assert!(holds("programs-amd64", "pkg:deb/debian/libc6-dev@"));
    assert!(!holds("programs-amd64", "pkg:cargo/proptest@"));
    assert!(holds("demo", "pkg:cargo/clap@"));
    assert!(holds("sidecar-image-amd64", "programs-amd64"));
    assert!(holds("sidecar-image-amd64", "pkg:deb/debian/libnftables1@"));
    let asterisk = format!("pkg:deb/debian/asterisk@1:{}.", image_tag().unwrap());
    assert!(holds("asterisk-image-amd64", &asterisk));
}

fn assert_plugin_runs(release: &ReleaseFolder) {
    let archive = format!("kubectl-pbx_{VERSION}_linux_amd64.tar.gz");
    let script = format!(
        "mkdir ~/bin; tar -xzf {archive} -C ~/bin; PATH=~/bin:$PATH; kubectl pbx --version; kubectl __complete pbx comple"
    );
    let said = release.run(&script).unwrap();
    assert!(
        said.contains(VERSION) && said.contains("completion\n"),
        "{said}"
    );
    let krew = fs::read(release.path.join("krew/pbx.yaml")).unwrap();
    let krew: Value = serde_yaml::from_slice(&krew).unwrap();
    let platform = &krew["spec"]["platforms"][0];
    assert_eq!(
        platform["uri"],
        format!("https://example.com/download/{archive}")
    );
    let sum = release.run(&format!("sha256sum {archive}")).unwrap();
    assert_eq!(platform["sha256"], sum[..64]);
}

#[test]
fn mistaken_arguments_are_refused_before_anything_is_built() {
    let folder = tempfile::tempdir().unwrap();
    let refusal = |arguments: &[&str]| {
        let mut dist = dist().unwrap();
        let refused = output_of(dist.arg("--out").arg(folder.path()).args(arguments));
        let said = refused.unwrap_err().to_string();
        assert!(!said.contains("Images and packages"), "{said}");
        said
    };
    for (registry, advice) in [
        ("http://127.0.0.1:1", "add --plain-http"),
        ("127.0.0.1:1/Telephony", "in lower case"),
        ("127.0.0.1:1/a|b", "is not HOST"),
    ] {
        let said = refusal(&["--push", registry]);
        assert!(said.contains(advice), "{said}");
    }
    fs::write(folder.path().join("mine"), "").unwrap();
    assert!(refusal(&[]).contains("is not empty"));
    assert!(folder.path().join("mine").exists());
}

mod extended {
    use super::*;

    #[test]
    fn release_is_complete_and_its_pushed_chart_names_its_images() {
        let registry = Registry::start(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0)).unwrap();
        let place = format!("{}/telephony", registry.address);
        let url = "--download-url=https://example.com/download/";
        let release = ReleaseFolder::write(&["--push", &place, "--plain-http", url]).unwrap();
        assert!(
            release.output.contains("Skipped arm64"),
            "{}",
            release.output
        );

        assert!(
            release
                .output
                .contains("Its images have Debian's packages of ")
        );
        release.run("sha256sum --check --quiet SHA256SUMS").unwrap();
        let unlisted = "diff <(find . -type f ! -name SHA256SUMS -printf '%P\\n' | sort) <(cut -c67- SHA256SUMS | sort)";
        release.run(unlisted).unwrap();
        release
            .run("ls docs/kubernetes/install.md examples/phones.yaml")
            .unwrap();
        let deb = format!("dpkg-deb --field pbx-ha_{VERSION}_amd64.deb Package");
        assert_eq!(release.run(&deb).unwrap(), "pbx-ha\n");
        assert_images_are_the_tested_ones_with_licences(&release);
        assert_sbom_names_what_is_inside(&release);
        assert_plugin_runs(&release);
        let hostless = release.run("./push --dry-run telephony").unwrap_err();
        assert!(hostless.to_string().contains("does not begin with a host"));

        let render = |values: &str| {
            let template =
                format!("helm template pbx-ha oci://{place}/pbx-ha --plain-http {values}");
            release.run(&template).unwrap()
        };
        let (rendered, asterisk) = (render(""), image_tag().unwrap());
        assert!(!rendered.contains("localhost/"));
        for (name, tag) in [
            ("operator", VERSION),
            ("sidecar", VERSION),
            ("asterisk", &asterisk),
        ] {
            let image = format!("{place}/{name}:{tag}");
            let inspect =
                format!("skopeo inspect --tls-verify=false --raw docker://{image} | sha256sum");
            let digest = release.run(&inspect).unwrap();
            let pinned = format!("{image}@sha256:{}\n", &digest[..64]);
            assert!(rendered.contains(&pinned), "{pinned}");
        }
        let own = render(
            "--set image.asterisk.repository=registry.example/own --set image.sidecar.tag=own",
        );
        assert!(own.contains(&format!(" registry.example/own:{asterisk}\n")));
        assert!(own.contains(&format!(" {place}/sidecar:own\n")));
    }
}
