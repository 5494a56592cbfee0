//! The software bill of materials, in `CycloneDX` 1.5: the programs and the images of each architecture, and what each of them holds.
//! An image's packages are read from the image itself. Leaves out which crate depends on which.

use std::collections::BTreeMap;

use anyhow::Result;
use pbx_tests::images::debian::Package;
use pbx_tests::images::{Contents, Crate, demo_crates};
use serde_json::{Value, json};

use super::{Build, IMAGES, VERSION};

const RELEASE: &str = "pbx-ha";

/// The components by their references, and the references of what each holds.
#[derive(Default)]
struct Bill {
    components: BTreeMap<String, Value>,
    dependencies: Vec<Value>,
}

impl Bill {
    /// Adds a component with the components that it holds, and returns its reference.
    fn add(&mut self, reference: String, mut component: Value, holds: &[String]) -> String {
        if !holds.is_empty() {
            let dependency = json!({ "ref": reference, "dependsOn": holds });
            self.dependencies.push(dependency);
        }
        component["bom-ref"] = json!(reference);
        self.components.insert(reference.clone(), component);
        reference
    }

    fn add_library(&mut self, purl: String, name: &str, version: &str, licence: &str) -> String {
        let mut library =
            json!({ "type": "library", "name": name, "version": version, "purl": purl });
        if !licence.is_empty() {
            library["licenses"] = json!([{ "expression": licence }]);
        }
        self.add(purl, library, &[])
    }

    /// Debian's copyright files are no SPDX expressions, so a package has no licence here.
    fn add_package(&mut self, package: &Package) -> String {
        self.add_library(
            purl_of(package),
            package.name(),
            package.field("Version"),
            "",
        )
    }

    fn add_contents(&mut self, contents: &Contents) -> Vec<String> {
        let sqlite = format!("pkg:generic/sqlite@{}", encoded(&contents.sqlite));
        let mut references = vec![
            self.add_package(&contents.glibc),
            self.add_library(sqlite, "sqlite", &contents.sqlite, "blessing"),
        ];
        references.extend(contents.crates.iter().map(|one| self.add_crate(one)));
        references
    }

    fn add_crate(&mut self, one: &Crate) -> String {
        let purl = format!("pkg:cargo/{}@{}", one.name, encoded(&one.version));
        self.add_library(purl, &one.name, &one.version, &one.licence())
    }
}

pub(super) fn of(builds: &[Build]) -> Result<Value> {
    let mut bill = Bill::default();
    let mut parts = Vec::new();
    for build in builds {
        let architecture = build.architecture.name();
        let linked = bill.add_contents(&build.contents);
        let name = format!("programs-{architecture}");
        let programs = json!({ "type": "application", "name": name, "version": VERSION });
        let programs = bill.add(name, programs, &linked);
        for (name, image) in IMAGES.into_iter().zip(build.images.all()) {
            let packages = Package::all_of_image(image)?;
            let mut holds: Vec<String> = packages.iter().map(|one| bill.add_package(one)).collect();
            if *image != build.images.asterisk {
                holds.push(programs.clone());
            }
            let name = format!("{name}-image-{architecture}");
            let component = json!({ "type": "container", "name": name, "version": image.digest });
            parts.push(bill.add(name, component, &holds));
        }
        parts.push(programs);
    }
    let linked: Vec<_> = demo_crates()?.iter().map(|it| bill.add_crate(it)).collect();
    let demo = json!({ "type": "application", "name": "demo", "version": VERSION });
    parts.push(bill.add("demo".into(), demo, &linked));
    let release = json!({ "ref": RELEASE, "dependsOn": parts });
    bill.dependencies.push(release);
    Ok(json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": { "component": {
            "type": "application", "bom-ref": RELEASE, "name": RELEASE, "version": VERSION,
            "licenses": [{ "expression": env!("CARGO_PKG_LICENSE") }],
        } },
        "components": bill.components.into_values().collect::<Vec<_>>(),
        "dependencies": bill.dependencies,
    }))
}

/// A package URL. Debian's advisories name source packages, which scanners take from `upstream`.
fn purl_of(package: &Package) -> String {
    let (name, version) = (encoded(package.name()), encoded(package.field("Version")));
    let purl = format!(
        "pkg:deb/debian/{name}@{version}?arch={}",
        package.field("Architecture")
    );
    // `Source: NAME (VERSION)`, where these differ from the package's own.
    match package
        .field("Source")
        .replace(" (", "@")
        .trim_end_matches(')')
    {
        "" => purl,
        source => format!("{purl}&upstream={}", encoded(source)),
    }
}

/// Encodes the characters of Debian's and Cargo's names and versions that a package URL reserves.
fn encoded(text: &str) -> String {
    text.replace('+', "%2B").replace('@', "%40")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn package_url_names_the_source_package() {
        let status = "Package: libstdc++6\nArchitecture: arm64\nSource: gcc-12 (12.2.0-14)\nVersion: 12.2.0-14+b1\nDescription: a\n Source: b\n\n\
                      Package: asterisk\nVersion: 1:22.10.1~a-1\nArchitecture: amd64\n";
        let purls: Vec<String> = Package::all_in(status).iter().map(purl_of).collect();
        assert_eq!(
            purls,
            [
                "pkg:deb/debian/libstdc%2B%2B6@12.2.0-14%2Bb1?arch=arm64&upstream=gcc-12%4012.2.0-14",
                "pkg:deb/debian/asterisk@1:22.10.1~a-1?arch=amd64",
            ]
        );
    }
}
