//! Asterisk maintenance on Kubernetes: calls through the Service during a switchover by annotation, a `ConfigMap` change and an image upgrade.

use std::net::SocketAddrV4;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use pbx_crds::switchover::{SwitchoverState, SwitchoverStatus};
use serde_json::json;

use crate::asterisk_chroot;
use crate::call::{Call, refused_status};
use crate::clock::Moment;
use crate::office::call_load::{CallLoad, CallLoadOutcome, FORWARDING_EXTENSION, Parties};
use crate::scenario::pods::{pod_uids, wait_pods_replaced_within};
use crate::scenario::role_change::{RoleChange, Steps, observe};
use crate::sipp::CALLEE_PORT;
use crate::test_cluster::{CONFIG_MAP, NAME, NAMESPACE, TestCluster, apply};

const PJSIP: &str = "[udp]\ntype=transport\nprotocol=udp\nbind=0.0.0.0:5060\n\n[anonymous]\ntype=endpoint\ncontext=default\nallow=!all,ulaw\ndirect_media=no\n";
/// The tag of the upgraded image.
const NEXT_IMAGE: &str = "localhost/pbx-ha/asterisk:22-next";
/// A marker extension that shows that the test dialplan is loaded.
const OPENED: &str = "opened";
const MOVE_LIMIT: Duration = Duration::from_secs(20);
/// Time for kubelet to sync the files, a standby to try them and the active to reload.
const RELOAD_LIMIT: Duration = Duration::from_mins(2);
/// Pods that drain their calls take longer to go.
const REPLACED_LIMIT: Duration = Duration::from_secs(150);
/// Call duration in an upgrade: long enough to replace both pods, so earlier calls are still up when the role moves.
const UPGRADE_HOLD: Duration = Duration::from_secs(75);
const DRAIN_HOLD: Duration = Duration::from_secs(15);
const RELOAD_HOLD: Duration = Duration::from_secs(45);
const MAX_SWITCHOVER_REQUESTS: usize = 4;
const REQUEST_RETRY_INTERVAL: Duration = Duration::from_secs(5);
const CALL_RETRY_INTERVAL: Duration = Duration::from_millis(200);
static NUMBER: AtomicUsize = AtomicUsize::new(0);

/// The PBX with a dialplan that forwards calls to a callee. The original configuration is restored on drop.
#[derive(Debug)]
pub struct ForwardingPbx<'a> {
    office: &'a TestCluster,
    parties: Parties,
}

impl<'a> ForwardingPbx<'a> {
    /// Installs the dialplan and, if `drains`, the Drain strategy, which causes a rollout. Returns once all nodes are ready.
    pub fn open(office: &'a TestCluster, drains: bool) -> Result<Self> {
        office.wait_healthy()?;
        let (namespace, client) = office.client()?;
        let target = office.service()?;
        let exchange = Self {
            office,
            parties: Parties {
                namespace,
                client,
                target,
            },
        };
        exchange.write_dialplan(OPENED)?;
        if drains {
            let old = pod_uids(office);
            exchange.patch(
                r#"{"spec":{"failover":{"switchover":{"strategy":"Drain","timeout":"90s"}}}}"#,
            )?;
            wait_pods_replaced_within(office, &old, REPLACED_LIMIT)?;
        }
        office.wait_healthy()?;
        exchange.wait_extension(OPENED)?;
        Ok(exchange)
    }

    /// Moves the role by the annotation, with Drain, under `calls` calls through the Service. Returns the time until the new active, too.
    pub fn drain(&self, calls: u32) -> Result<(CallLoadOutcome, Duration)> {
        let before = self.office.wait_healthy()?;
        // The callee's port is free once the previous load has finished.
        let load = CallLoad::begin(&self.parties, calls, DRAIN_HOLD)?;
        let began = Instant::now();
        let (asked, _) = request_switchover(self.office, "any Drain")?;
        self.office
            .watcher
            .wait_until("another active", MOVE_LIMIT, |view| {
                view.status.active.is_some() && view.status.active != before.status.active
            })?;
        let took = began.elapsed();
        ensure!(load.are_all_held()?, "calls ended before the role moved");
        let carried = load.finish()?;
        wait_state(self.office, &asked, SwitchoverState::Done)?;
        self.office.wait_healthy()?;
        Ok((carried, took))
    }

    /// Changes the `ConfigMap` under `calls` calls and waits until the active uses it. Fails if a pod was replaced or the role moved.
    pub fn reload(&self, calls: u32) -> Result<(CallLoadOutcome, Duration)> {
        let before = self.office.wait_healthy()?;
        let old = pod_uids(self.office);
        let load = CallLoad::begin(&self.parties, calls, RELOAD_HOLD)?;
        let began = Instant::now();
        let extension = format!("7{}", NUMBER.fetch_add(1, Ordering::Relaxed));
        self.write_dialplan(&extension)?;
        self.wait_extension(&extension)?;
        let took = began.elapsed();
        let were_held = load.are_all_held()?;
        let carried = load.finish()?;
        ensure!(
            were_held,
            "calls ended before the files were there: {took:?}"
        );
        let after = self.office.wait_healthy()?;
        ensure!(pod_uids(self.office) == old, "a pod was replaced");
        ensure!(after.status.epoch == before.status.epoch, "the role moved");
        Ok((carried, took))
    }

    /// Changes the image under `calls` calls: the standby is replaced, the role moves with a drain, then the other pod is replaced.
    pub fn upgrade(&self, calls: u32) -> Result<(CallLoadOutcome, RoleChange)> {
        let load = CallLoad::begin(&self.parties, calls, UPGRADE_HOLD)?;
        let found = upgrade(self.office)?;
        let moved = Duration::from_secs_f64(found.promoted_ms / 1e3);
        ensure!(
            moved + MOVE_LIMIT < UPGRADE_HOLD,
            "the role moved after {moved:?}: calls may have ended before"
        );
        Ok((load.finish()?, found))
    }

    fn write_dialplan(&self, extension: &str) -> Result<()> {
        let contact = SocketAddrV4::new(self.parties.client, CALLEE_PORT);
        let pjsip = format!(
            "{PJSIP}\n[callee]\ntype=aor\ncontact=sip:callee@{contact}\n\n[callee]\ntype=endpoint\ncontext=default\nallow=!all,ulaw\ndirect_media=no\naors=callee\n"
        );
        let dialplan = format!(
            "[default]\nexten => 100,1,Answer()\n same => n,Echo()\nexten => {FORWARDING_EXTENSION},1,Dial(PJSIP/callee)\nexten => {extension},1,Answer()\n same => n,Hangup()\n"
        );
        write_files(
            self.office,
            &json!({"pjsip.conf": pjsip, "extensions.conf": dialplan}),
        )
    }

    fn wait_extension(&self, extension: &str) -> Result<()> {
        let limit = Instant::now() + RELOAD_LIMIT;
        while let Err(error) = self.call(extension) {
            if Instant::now() > limit {
                return Err(error.context("the active has not read the new files"));
            }
            std::thread::sleep(CALL_RETRY_INTERVAL);
        }
        Ok(())
    }

    fn wait_without_extension(&self, extension: &str) -> Result<()> {
        let limit = Instant::now() + RELOAD_LIMIT;
        let parties = &self.parties;
        let (namespace, client, target) = (&parties.namespace, parties.client, parties.target);
        // A 404 proves that the dialplan changed; a timeout does not.
        while refused_status(namespace, client, target, extension).ok() != Some(404) {
            let is_late = Instant::now() > limit;
            ensure!(!is_late, "the active goes on with the files of before");
            std::thread::sleep(CALL_RETRY_INTERVAL);
        }
        Ok(())
    }

    fn call(&self, extension: &str) -> Result<()> {
        let parties = &self.parties;
        let call = Call::begin(
            &parties.namespace,
            parties.client,
            parties.target,
            extension,
        )?;
        // The dialplan may have hung up already.
        call.hang_up().ok();
        Ok(())
    }

    fn patch(&self, patch: &str) -> Result<()> {
        self.office.patch("pbxcluster", NAME, patch)
    }

    fn restore(&self) -> Result<()> {
        let old = pod_uids(self.office);
        let before = own_settings(self.office)?;
        self.patch(r#"{"spec":{"failover":{"switchover":null},"asterisk":{"image":null}}}"#)?;
        apply(&self.office.cluster)?;
        if own_settings(self.office)? != before {
            wait_pods_replaced_within(self.office, &old, REPLACED_LIMIT)?;
        }
        // A standby also tries the restored files and is not ready meanwhile, so the next switchover would be refused.
        self.wait_without_extension(OPENED)?;
        self.office.wait_healthy().map(drop)
    }
}

impl Drop for ForwardingPbx<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.restore() {
            eprintln!("the telephone system keeps what a measurement gave it: {error:#}");
        }
    }
}

/// Switches the PBX between two tags of an identical image.
pub fn upgrade(office: &TestCluster) -> Result<RoleChange> {
    upgrade_with(office, json!({}))
}

/// Like `upgrade`, and also patches other fields of `spec.asterisk`.
pub fn upgrade_with(office: &TestCluster, mut asterisk: serde_json::Value) -> Result<RoleChange> {
    let image = asterisk_chroot::image()?;
    office.cluster.tag_image(&image, NEXT_IMAGE)?;
    let is_next = image_of(office)? == NEXT_IMAGE;
    // The original image is the default.
    let chosen = if is_next {
        json!(null)
    } else {
        json!(NEXT_IMAGE)
    };
    asterisk["image"] = chosen;
    let patch = json!({ "spec": { "asterisk": asterisk } }).to_string();
    let old = pod_uids(office);
    let cause = |office: &TestCluster| {
        let at = Moment::now();
        office.patch("pbxcluster", NAME, &patch)?;
        Ok(at)
    };
    let repair = |office: &TestCluster| wait_pods_replaced_within(office, &old, REPLACED_LIMIT);
    observe(
        office,
        &Steps {
            cause: &cause,
            repair: &repair,
        },
    )
}

/// Requests a switchover by annotation; returns the annotation's value and the time just before it was written. Retries while no
/// standby is ready, since trying changed files can take a standby away for seconds.
pub fn request_switchover(office: &TestCluster, what: &str) -> Result<(String, Moment)> {
    for _ in 0..MAX_SWITCHOVER_REQUESTS {
        let at = Moment::now();
        let asked = annotate(office, what)?;
        let view = office
            .watcher
            .wait_until("a word on the annotation", MOVE_LIMIT, |view| {
                let reported = view.status.switchover.as_ref();
                // The core may still refuse a switchover in the Moving state.
                let is_word = |state| state != SwitchoverState::Moving;
                reported.is_some_and(|reported| {
                    reported.requested_by == asked && is_word(reported.state)
                })
            })?;
        let reported = view.status.switchover.context("there is a switchover")?;
        if reported.state != SwitchoverState::Refused {
            return Ok((asked, at));
        }
        eprintln!("{asked}: {}", reported.message);
        let is_without_successor = ["no standby is ready", "the active goes on"];
        let is_for_now = is_without_successor
            .iter()
            .any(|output| reported.message.contains(output));
        ensure!(is_for_now, "{reported:?}");
        std::thread::sleep(REQUEST_RETRY_INTERVAL);
        office.wait_healthy()?;
    }
    bail!("no standby was ready for {what}, asked {MAX_SWITCHOVER_REQUESTS} times")
}

/// Writes the annotation and returns its value, which is unique so that it counts as a new request.
fn annotate(office: &TestCluster, what: &str) -> Result<String> {
    let number = NUMBER.fetch_add(1, Ordering::Relaxed);
    let asked = format!("{what} #{}-{number}", std::process::id());
    let annotation = format!("pbxha.dev/switchover={asked}");
    let annotate = [
        "annotate",
        "pbxcluster",
        NAME,
        "--overwrite",
        "--namespace",
        NAMESPACE,
    ];
    let annotate = [&annotate[..], &[annotation.as_str()]].concat();
    office.cluster.kubectl(&annotate)?;
    Ok(asked)
}

/// Waits until the status shows the switchover `asked` in `state`.
pub fn wait_state(
    office: &TestCluster,
    asked: &str,
    state: SwitchoverState,
) -> Result<SwitchoverStatus> {
    let what = format!("the switchover to be {state:?}");
    let view = office.watcher.wait_until(&what, MOVE_LIMIT, |view| {
        let reported = view.status.switchover.as_ref();
        reported.is_some_and(|reported| reported.state == state && reported.requested_by == asked)
    })?;
    view.status.switchover.context("there is a switchover")
}

/// Replaces files of the `ConfigMap`.
pub fn write_files(office: &TestCluster, files: &serde_json::Value) -> Result<()> {
    let patch = json!({ "data": files }).to_string();
    office.patch("configmap", CONFIG_MAP, &patch)
}

/// The current values of the spec fields that these measurements change.
fn own_settings(office: &TestCluster) -> Result<String> {
    spec(office, "{.spec.failover.switchover}{.spec.asterisk.image}")
}

fn image_of(office: &TestCluster) -> Result<String> {
    spec(office, "{.spec.asterisk.image}")
}

fn spec(office: &TestCluster, path: &str) -> Result<String> {
    let path = format!("jsonpath={path}");
    let get = [
        "get",
        "pbxcluster",
        NAME,
        "--namespace",
        NAMESPACE,
        "-o",
        &path,
    ];
    office.cluster.kubectl(&get)
}
