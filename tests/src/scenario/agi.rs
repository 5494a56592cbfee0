//! Typical additions to Asterisk: an AGI server in the pods and a volume of sounds.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::cluster::wait_until;
use crate::images::{Image, ImageSpec, build_image};
use crate::packages::{self, COMPILER};
use crate::progress::output_of;
use crate::test_cluster::{NAMESPACE, TestCluster};
use crate::tools::cached;

const IMAGE: &str = "localhost/pbx-ha/agi:1";
/// Increment whenever the AGI server changes.
const REVISION: u32 = 2;
const SOUNDS: &str = "office-sounds";
/// 0.6 s of µ-law silence. `SILENCE` is the Base64 of three samples.
const SAMPLES: usize = 4800;
const SILENCE: &str = "////";
const PLAYBACK_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates the image and the sounds, and returns the `spec.asterisk` fields that refer to them.
pub fn provide(office: &TestCluster) -> Result<Value> {
    office.cluster.load_images([&image()?])?;
    let sounds = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": { "name": SOUNDS },
        "binaryData": { "welcome.ulaw": SILENCE.repeat(SAMPLES / 3) },
    });
    office
        .cluster
        .apply_text(&["--namespace", NAMESPACE], &sounds.to_string())?;
    Ok(json!({
        "containers": [{ "name": "agi", "image": IMAGE, "restartPolicy": "Always" }],
        "volumes": [{ "name": "sounds", "configMap": { "name": SOUNDS } }],
        "volumeMounts": [{ "name": "sounds", "mountPath": "/sounds", "readOnly": true }],
    }))
}

/// A patch that removes the fields returned by [`provide`].
pub fn removal_patch() -> Value {
    json!({ "containers": null, "volumes": null, "volumeMounts": null })
}

/// Makes the active Asterisk call the AGI server, and returns the server's log, which shows how much of the sound was played.
pub fn ask(office: &TestCluster) -> Result<String> {
    let pod = office.active_pod()?;
    let asterisk = office.asterisk_of(&pod)?.pid.to_string();
    let mut console = Command::new("nsenter");
    console.args(["--target", &asterisk, "--mount", "--net", "asterisk"]);
    console.args(["-C", "/run/pbx-ha/config/current/asterisk.conf", "-rx"]);
    output_of(console.arg(
        "channel originate Local/100@default application AGI agi://127.0.0.1/sounds/welcome",
    ))?;
    let mut output = String::new();
    wait_until("the AGI server to be asked", PLAYBACK_TIMEOUT, || {
        let logs = ["logs", &pod.name, "-c", "agi", "--namespace", NAMESPACE];
        output = office.cluster.kubectl(&logs)?;
        Ok(!output.is_empty())
    })?;
    Ok(output)
}

fn image() -> Result<Image> {
    let archive = cached(&format!("image-agi-{REVISION}.tar"), |scratch| {
        packages::ensure(&[COMPILER])?;
        let (source, program) = (scratch.join("agi.c"), scratch.join("agi"));
        fs::write(&source, include_str!("../../assets/agi/agi.c"))
            .context("write the AGI server")?;
        let mut compile = Command::new("gcc");
        compile.args([packages::C23, "-static", "-Os", "-s", "-o"]);
        output_of(compile.args([&program, &source])).context("compile the AGI server")?;
        let spec = ImageSpec {
            entrypoint: vec!["/agi".into()],
            ..ImageSpec::named(IMAGE).with_program("agi", &program)
        };
        let archive = scratch.join("image.tar");
        build_image(&spec, &archive)?;
        Ok(archive)
    })?;
    Image::open(&archive)
}
