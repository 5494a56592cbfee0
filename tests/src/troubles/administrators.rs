//! What administrators do. A verb may be refused, or be interrupted by another trouble; the one that undoes it must succeed in the end.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use super::Trait::{
    ChangesFiles, EndsAsterisk, EndsPod, EndsSidecar, Hibernates, InTurn, Instant, LosesRecord,
    MovesRole, OnActive, OnAll, OnKubernetes, OnPlain, OnServers, Planned, RestoresData,
    SparesCalls, StopsCopies, StopsNode, StopsTakeovers, StopsVote, Visible, WithService,
};
use super::{Trouble, by_dropping, by_scripts};
use crate::clock::now_ms;
use crate::office::joined;
use crate::office::setup::new_certificate;
use crate::site::{Heal, Pods, Program, Servers, Site, console, only};
use crate::test_cluster::NAME;

const CANCEL_AFTER: Duration = Duration::from_secs(2);

#[rustfmt::skip]
pub(super) const ALL: &[Trouble] = &[
    Trouble::new("switchover", &[Instant, Planned, MovesRole], |site, node| run(site, node, &["switchover"])),
    Trouble::new("switchover-named", &[Instant, Planned, MovesRole], |site, node| run(site, node, &[&format!("switchover {}", site.name((node + 1) % site.nodes()))])),
    Trouble::new("switchover-move", &[Instant, Planned, MovesRole], |site, node| run(site, node, &["switchover --strategy Move"])),
    Trouble::new("switchover-immediate", &[Instant, Planned, MovesRole], |site, node| run(site, node, &["switchover --strategy Immediate"])),
    Trouble::new("switchover-drain", &[WithService, Instant, Planned, MovesRole, SparesCalls], drain),
    Trouble::new("drill", &[Instant, Planned, MovesRole, SparesCalls], |site, node| call_off(site, node, "drill")),
    Trouble::new("switchover-when-idle", &[Instant, Planned, MovesRole, SparesCalls], |site, node| call_off(site, node, "switchover --strategy WhenIdle")),
    Trouble::new("pause", &[OnAll, Planned, StopsTakeovers], |site, node| until(site, node, "pause", "resume".into())),
    Trouble::new("fence", &[Planned, StopsNode, EndsAsterisk], |site, node| until(site, node, &format!("fence {}", site.name(node)), format!("unfence {}", site.name(node)))),
    Trouble::new("diagnose", &[Instant, Planned], |site, node| run(site, node, &["check", "why", "history", "logs", "report", "trash", "console -- core show channels"])),
    Trouble::new("backup-restore", &[Planned, RestoresData], back_up),
    Trouble::new("restore-trash", &[Instant, Planned, RestoresData], |site, node| run(site, node, &["trash restore --since 10s"])),
    Trouble::new("rotate-key", &[Planned], rotate_key),
    Trouble::new("good-file", &[OnPlain, OnAll, Planned, ChangesFiles], edit_dialplan),
    Trouble::new("bad-file", &[OnPlain, OnAll, Planned, ChangesFiles], |site, _| Ok(edit(site, "mistyped.conf", "[mistyped\n", "[mistyped]\n".into()))),
    Trouble::new("edit-transport", &[OnAll, Planned, ChangesFiles, MovesRole, SparesCalls], edit_transport),
    Trouble::new("renew-certificate", &[OnAll, Planned, ChangesFiles, MovesRole, SparesCalls], |site, _| new_certificate().map(|text| edit(site, "tls.pem", &text.clone(), text))),
    Trouble::new("bad-certificate", &[OnAll, Planned, ChangesFiles, Visible, MovesRole, SparesCalls], |site, _| new_certificate().map(|text| edit(site, "tls.pem", &text[..text.len() / 2], text.clone()))),
    Trouble::new("core-reload", &[OnPlain, OnActive, Instant, Planned], |site, node| console(site, node, "core reload").map(by_dropping)),
    Trouble::new("reload-sidecar", &[OnServers, Instant, Planned, EndsSidecar], |site, node| by_scripts(site, node, "systemctl reload pbx-ha-sidecar", "")),
    Trouble::new("stop-service", &[OnServers, OnPlain, Planned, StopsNode, StopsVote, StopsCopies, Visible, EndsAsterisk], stop_service),
    Trouble::new("stop-and-start-asterisk", &[OnServers, OnPlain, OnActive, Instant, Planned, StopsNode, StopsVote, StopsCopies, EndsAsterisk], stop_and_start_asterisk),
    Trouble::new("upgrade", &[OnServers, OnActive, Instant, Planned, StopsNode, StopsVote, InTurn, MovesRole], upgrade),
    Trouble::new("rollout", &[OnKubernetes, Instant, Planned, EndsPod, StopsNode, StopsVote, InTurn, MovesRole, SparesCalls, LosesRecord], roll_out),
    Trouble::new("scale", &[OnKubernetes, Planned], scale),
    Trouble::new("hibernate", &[OnKubernetes, OnAll, Planned, Hibernates], hibernate),
];

fn run<'a>(site: &'a dyn Site, node: usize, commands: &[&str]) -> Result<Heal<'a>> {
    for words in commands {
        let ran = site.ctl(node, &format!("--yes {words}"))?;
        ensure!(ran.code != 2, "{words}: {}", ran.errors);
    }
    Ok(by_dropping(()))
}

/// A move that waits for the last call would wait for ever, so the administrator cancels it.
fn call_off<'a>(site: &'a dyn Site, node: usize, words: &str) -> Result<Heal<'a>> {
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| run(site, node, &[words]));
        while !waiting.is_finished() {
            std::thread::sleep(CANCEL_AFTER);
            run(site, node, &["switchover --cancel"]).ok();
        }
        drop(joined(waiting)?);
        Ok(Box::new(move || {
            run(site, node, &["switchover --cancel"]).ok();
            let status = site.ctl(node, "status -o json")?.json()?;
            ensure!(status["switchover"].is_null(), "the move still waits");
            Ok(())
        }) as Heal)
    })
}

/// The verb would wait for the end of the office's calls.
fn drain(site: &dyn Site, _: usize) -> Result<Heal<'_>> {
    let request = format!("any Drain #{}", now_ms());
    let patch =
        json!({"metadata": {"annotations": {pbx_crds::names::SWITCHOVER_ANNOTATION: request}}});
    let pbx = &only::<Pods>(site)?.pbx;
    pbx.patch("pbxcluster", NAME, &patch.to_string())
        .map(by_dropping)
}

/// That needs a restart of Asterisk.
#[allow(clippy::unnecessary_wraps, reason = "as every trouble")]
fn edit_transport(site: &dyn Site, _: usize) -> Result<Heal<'_>> {
    let text = format!(
        "[udp](+)\nwebsocket_write_timeout={}\n",
        100 + now_ms() % 10_000
    );
    Ok(edit(site, "transport.conf", &text.clone(), text))
}

fn until<'a>(site: &'a dyn Site, node: usize, begin: &str, heal: String) -> Result<Heal<'a>> {
    drop(run(site, node, &[begin])?);
    Ok(Box::new(move || succeed(site, node, &heal)))
}

pub(super) fn succeed(site: &dyn Site, node: usize, words: &str) -> Result<()> {
    let ran = site.ctl(node, &format!("--yes {words}"))?;
    ensure!(ran.code == 0, "{words}: {}{}", ran.output, ran.errors);
    Ok(())
}

fn back_up(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    let file = format!("{}.tar.gz", now_ms());
    let ran = site.ctl(node, &format!("backup --include all {file}"))?;
    // 3: it lacks what an earlier round has set aside.
    ensure!([0, 3].contains(&ran.code), "no backup: {}", ran.errors);
    Ok(Box::new(move || {
        run(site, node, &[&format!("restore {file}")]).map(drop)
    }))
}

/// The servers have no ssh, so there it is done by hand, as in `docs/secrets.md`.
#[allow(clippy::unnecessary_wraps, reason = "as every trouble")]
fn rotate_key(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    let Ok(servers) = only::<Servers>(site) else {
        return Ok(Box::new(move || succeed(site, node, "rotate-key")));
    };
    let key = format!("a-made-up-key-{:032}", now_ms());
    let on_each = |script: &str| {
        servers
            .all
            .iter()
            .try_for_each(|server| server.run(&format!("cd /etc/pbx-ha; {script}")).map(drop))
    };
    let add = format!(
        "grep -qs {key} key key-next || echo {key} | install -m 640 -g asterisk /dev/stdin key-next"
    );
    on_each(&add).ok();
    let mut is_accepted = false;
    Ok(Box::new(move || {
        on_each(&add)?;
        let mut rotations = servers
            .all
            .iter()
            .map(|server| server.report()?.key_rotation);
        is_accepted |=
            rotations.all(|rotation| rotation.is_some_and(|one| one.waits_for.is_empty()));
        ensure!(is_accepted, "a node still takes the old key");
        on_each("test ! -e key-next || mv key-next key")
    }))
}

/// A server that misses the first text gets the last.
pub(super) fn edit<'a>(site: &'a dyn Site, name: &'a str, first: &str, last: String) -> Heal<'a> {
    site.write_file(name, first).ok();
    Box::new(move || site.write_file(name, &last))
}

/// It is over once each Asterisk has the new extension.
#[allow(clippy::unnecessary_wraps, reason = "as every trouble")]
fn edit_dialplan(site: &dyn Site, _: usize) -> Result<Heal<'_>> {
    let extension = now_ms().to_string();
    let text = format!("[edited]\nexten => {extension},1,Busy()\n");
    let mut write = edit(site, "edited.conf", &text.clone(), text);
    Ok(Box::new(move || {
        write()?;
        for node in (0..site.nodes()).filter(|node| Program::Guard.on(site, *node).is_ok()) {
            let dialplan = console(site, node, "dialplan show edited")?;
            ensure!(
                dialplan.contains(&extension),
                "{} has the old dialplan",
                site.name(node)
            );
        }
        Ok(())
    }))
}

fn stop_service(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    let units = only::<Servers>(site)?.units(node);
    by_scripts(
        site,
        node,
        &format!("systemctl stop {units}"),
        &format!("systemctl start {units}"),
    )
}

/// The start may cancel the stop of the sidecar's unit, which the first command has only queued.
fn stop_and_start_asterisk(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    let units = only::<Servers>(site)?.units(node);
    let unit = units.split_once(' ').map_or(units, |(first, _)| first);
    let script = format!("systemctl stop {unit}; systemctl start {unit}");
    by_scripts(site, node, &script, "")
}

/// One server after the other, the active last.
fn upgrade(site: &dyn Site, active: usize) -> Result<Heal<'_>> {
    let (servers, mut done) = (only::<Servers>(site)?, 0);
    Ok(Box::new(move || {
        while done < site.nodes() {
            servers.upgrade((active + 1 + done) % site.nodes())?;
            done += 1;
        }
        Ok(())
    }))
}

fn roll_out(site: &dyn Site, _: usize) -> Result<Heal<'_>> {
    let patch = json!({"spec": {"asterisk": {"env": [{"name": "REVISION", "value": now_ms().to_string()}]}}});
    only::<Pods>(site)?
        .pbx
        .patch("pbxcluster", NAME, &patch.to_string())
        .map(by_dropping)
}

fn scale(site: &dyn Site, _: usize) -> Result<Heal<'_>> {
    let pods = only::<Pods>(site)?;
    let scale = |count| pods.kubectl(&format!("scale pbx {NAME} --replicas={count}"));
    // The only change that keeps the majority.
    let nodes = site.nodes();
    scale(if nodes.is_multiple_of(2) {
        nodes + 1
    } else {
        nodes - 1
    })?;
    Ok(Box::new(move || scale(nodes)))
}

/// A cluster without volumes refuses it.
fn hibernate(site: &dyn Site, _: usize) -> Result<Heal<'_>> {
    let pbx = &only::<Pods>(site)?.pbx;
    let set = |is_on: bool| {
        let patch = json!({"spec": {"hibernate": is_on}});
        pbx.patch("pbxcluster", NAME, &patch.to_string())
    };
    set(true)?;
    Ok(Box::new(move || set(false)))
}
