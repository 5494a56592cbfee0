//! A bare host as its administrator would set it up: files, root file system, the two processes under the guard.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use pbx_crds::names::{HEARTBEAT_PORT, HTTP_PORT};
use pbx_crds::sidecar_config::{
    AsteriskConfig, HeartbeatConfig, LinkAddress, NetworkConfig, PeerConfig, SidecarConfig,
    VipConfig,
};
use pbx_crds::sidecar_doors::{
    AmiDoor, AriDoor, DoorsConfig, DroongaDoor, HaastDoor, HeartbeatDoor, SysadmDoor, TlsFiles,
    WebrtcDoor,
};

use super::{BareHosts, VIP, VIP6, locked, name_of, write};
use crate::certificate::{self, SelfSigned};
use crate::images::Release;
use crate::netns::HOST_LINK;
use crate::progress::output_of;
use crate::sipp::CALLEE_PORT;

/// Where an Asterisk without a floating address listens.
const ANY: &str = "0.0.0.0";
/// The AMI hub's port.
const AMI_PORT: u16 = 5038;
const AMI_USERS: &str = "- {name: desk, secret: s3cret, read: all, write: all}\n";
/// An optional test-supplied file that pjsip.conf includes.
const PHONES_FILE: &str = "phones.conf";
/// The part of ARI that the WebRTC listener also exposes from Asterisk's HTTP server.
pub const ARI_PATH: &str = "/ari/asterisk";
const KEY: [u8; 32] = [0x5a; 32];
/// HAAst's socket in a host's home.
pub(super) const HAAST_SOCKET: &str = "haast.sock";
/// The mount point of a small disk in a host's home.
pub(super) const SMALL_DISK: &str = "disk";
/// Debian's libfaketime, at the same path on the machine and in a host's root file system.
const FAKETIME: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";
/// The token that every host's interfaces require.
pub const TOKEN: &str = "0123456789abcdef0123456789abcdef";
/// `printf read | openssl dgst -sha256 -hmac TOKEN`
pub const READ_TOKEN: &str = "f94082ca544f78e9089db5f6787c3e480a7110583d61e2cc835637b2291342fa";

impl BareHosts {
    pub(super) fn prepare(&self, index: usize) -> Result<()> {
        let (home, disk) = (self.home(index), self.disk(index));
        make_folder(&home)?;
        mount_memory(&home)?;
        for part in ["root", "config", "record", "user", "spool"] {
            make_folder(&home.join(part))?;
        }
        if self.settings.has_small_disks {
            make_folder(&disk)?;
            mount_memory(&disk)?;
        }
        mount_root(&home, &disk, &self.rootfs)?;
        // Behind a test's router the machine's name server is silent, and Asterisk would wait 5 s for it at each start.
        write(&home.join("root/etc/resolv.conf"), b"")?;
        if !self.settings.clocks_ahead.is_empty() {
            let inside = home.join("root").join(&FAKETIME[1..]);
            make_folder(inside.parent().unwrap_or(&home))?;
            fs::copy(FAKETIME, inside).context("copy libfaketime")?;
        }
        write(&home.join("user/pjsip.conf"), self.pjsip(index).as_bytes())?;
        write(&home.join("ami-users.yaml"), AMI_USERS.as_bytes())?;
        for (name, text) in &self.settings.files {
            write(&home.join("user").join(name), text.as_bytes())?;
        }
        write(&home.join("key"), &KEY)?;
        write(&home.join("token"), TOKEN.as_bytes())?;
        let settings = self.sidecar_file(index, &home)?;
        write(&home.join("sidecar.yaml"), settings.as_bytes())?;
        if self.settings.has_vip {
            self.add_static_ipv6(index)?;
        }
        Ok(())
    }

    fn sidecar_file(&self, index: usize, home: &Path) -> Result<String> {
        let mut file = serde_yaml::to_value(self.settings(index, home))?;
        if let Some(sections) = self.settings.sections.get(index) {
            let sections: serde_yaml::Mapping =
                serde_yaml::from_str(sections).context("read the test's sections")?;
            let file = file.as_mapping_mut().context("the file has no sections")?;
            file.extend(sections);
        }
        serde_yaml::to_string(&file).context("write the sidecar's file")
    }

    /// Assigns the host its static IPv6 address in the floating address's subnet.
    pub(super) fn add_static_ipv6(&self, index: usize) -> Result<()> {
        let own = format!("{}/64", static_ipv6(index));
        let host = self.host(index);
        let add = ["addr", "add", &own, "dev", HOST_LINK, "nodad"];
        output_of(host.command("ip").args(add)).map(drop)
    }

    pub(super) fn start_host(&self, index: usize) -> Result<()> {
        self.start_guard(index)?;
        let home = self.home(index);
        let sidecar = [
            "sidecar".to_owned(),
            "--".to_owned(),
            text(&locked(&self.programs[index]).join("pbx-sidecar")),
            "run".to_owned(),
            "--config".to_owned(),
            text(&home.join("sidecar.yaml")),
        ];
        let child = self.spawn(index, &sidecar, &home.join("sidecar.log"))?;
        locked(&self.children[index]).push(child);
        Ok(())
    }

    /// Starts Asterisk's guard, the first of a host's two services.
    pub(super) fn start_guard(&self, index: usize) -> Result<()> {
        let home = self.home(index);
        let asterisk = [
            "pbx".to_owned(),
            "--socket".to_owned(),
            text(&home.join("guard.sock")),
            "--".to_owned(),
            "chroot".to_owned(),
            text(&home.join("root")),
            "asterisk".to_owned(),
            "-f".to_owned(),
            "-C".to_owned(),
            text(&home.join("config/current/asterisk.conf")),
        ];
        let child = self.spawn(index, &asterisk, &home.join("asterisk.log"))?;
        locked(&self.children[index]).insert(0, child);
        Ok(())
    }

    fn spawn(&self, index: usize, arguments: &[String], log: &Path) -> Result<Child> {
        let guard = text(&locked(&self.programs[index]).join("pbx-guard"));
        let mut output = File::options();
        let output = output.create(true).append(true).open(log);
        let output = output.with_context(|| format!("create {}", log.display()))?;
        let errors = output.try_clone().context("share the log")?;
        let mut command = self.lan.hosts()[index].command(&guard);
        // A test may give a host programs of its own.
        let path = std::env::var("PATH").context("read PATH")?;
        command
            .env("PATH", format!("{}/bin:{path}", text(&self.home(index))))
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(output)
            .stderr(errors);
        if let Some(seconds) = self.settings.clocks_ahead.get(index) {
            // Time namespaces do not move the wall clock.
            command.envs([
                ("LD_PRELOAD", FAKETIME),
                ("FAKETIME", &format!("{seconds:+}")),
                ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
            ]);
        }
        command.spawn().context("start the guard")
    }

    /// The host's pjsip.conf. With floating addresses, calls advertise the host's static ones, so that they survive a drain.
    fn pjsip(&self, index: usize) -> String {
        let (four, six) = (self.host(index).address, static_ipv6(index));
        let transport = |name: &str, bind: &str| {
            format!("[{name}]\ntype=transport\nprotocol=udp\nbind={bind}:5060\n")
        };
        let external = |own: &str| {
            format!("external_signaling_address={own}\nexternal_media_address={own}\n\n")
        };
        let endpoint =
            "[anonymous]\ntype=endpoint\ncontext=default\nallow=!all,ulaw\ndirect_media=no\n";
        let (transports, chosen) = if self.settings.has_vip {
            let floating = transport("udp", &VIP.to_string()) + &external(&four.to_string());
            let floating = floating + &transport("udp6", &format!("[{VIP6}]")) + &external(&six);
            (
                floating + &transport("own", &four.to_string()),
                "transport=own\n",
            )
        } else {
            (transport("udp", ANY), "")
        };
        let mut text = format!("{transports}\n{endpoint}{chosen}");
        // Extension 400 dials the last client.
        if let Some(callee) = self.lan.hosts().get(self.count()..).and_then(<[_]>::last) {
            let contact = format!("sip:callee@{}:{CALLEE_PORT}", callee.address);
            let callee = endpoint.replace("anonymous", "callee");
            text.extend([
                "\n[callee]\ntype=aor\ncontact=",
                &contact,
                "\n\n",
                &callee,
                "aors=callee\n",
                chosen,
            ]);
        }
        if self
            .settings
            .files
            .iter()
            .any(|(name, _)| name == PHONES_FILE)
        {
            text.extend(["\n#include ", PHONES_FILE, "\n"]);
        }
        text
    }

    fn network(&self) -> Option<NetworkConfig> {
        let vip = |address: String| VipConfig {
            take_if_in_use: false,
            address,
            interface: HOST_LINK.into(),
            routed: false,
        };
        self.settings.has_vip.then(|| NetworkConfig {
            vip: vec![vip(format!("{VIP}/24")), vip(format!("{VIP6}/64"))],
            ..NetworkConfig::default()
        })
    }

    fn settings(&self, index: usize, home: &Path) -> SidecarConfig {
        let nodes = (0..self.count()).map(|index| self.peer(index));
        let any = Ipv4Addr::UNSPECIFIED;
        let mut failover = self.settings.failover.clone();
        if self.settings.release == Release::Present {
            failover.max_deadtime.get_or_insert(failover.deadtime);
        }
        SidecarConfig {
            cluster: "office".into(),
            node: Some(name_of(index)),
            nodes: nodes.collect(),
            heartbeat: HeartbeatConfig {
                listen: None,
                key_file: home.join("key"),
            },
            failover,
            calls: self.settings.calls.clone(),
            health: self.settings.health.clone(),
            time_zone: None,
            drills: self.settings.drills.clone(),
            backups: None,
            hooks: self.settings.hooks.clone(),
            paused: false,
            vote_only: false,
            http: SocketAddr::from((any, HTTP_PORT)),
            doors: if self.settings.has_webrtc {
                with_webrtc(
                    interfaces_config(home, self.settings.has_ami_hub),
                    &self.folder,
                )
            } else {
                DoorsConfig {
                    ari: self.settings.has_ari.then(|| AriDoor {
                        listen: Some(SocketAddr::from((any, crate::ari::PORT))),
                        tls_listen: None,
                    }),
                    ..interfaces_config(home, self.settings.has_ami_hub)
                }
            },
            services: Vec::new(),
            asterisk: AsteriskConfig {
                guard_socket: home.join("guard.sock"),
                defaults_dir: self.rootfs.join("etc/asterisk"),
                user_dirs: vec![home.join("user")],
                config_dir: home.join("config"),
                trunks: self.settings.trunks,
                standby: self.settings.standby,
                voicemail_dir: Some(self.voicemail(index)),
                copy_megabits_per_second: self.settings.copy_megabits_per_second,
                ..serde_json::from_str("{}").expect("each field has a default")
            },
            record_dir: home.join("record"),
            network: self.network(),
            node_values: Vec::new(),
            kubernetes: None,
        }
    }

    /// A host's peer entry: a single address for one link, or named addresses for two.
    fn peer(&self, index: usize) -> PeerConfig {
        let at = |address: Ipv4Addr| SocketAddr::from((address, HEARTBEAT_PORT));
        let first = at(self.lan.hosts()[index].address);
        let link = |name: &str, address| LinkAddress {
            name: name.to_owned(),
            address,
        };
        let second = self.lan.cables().get(index);
        PeerConfig {
            name: name_of(index),
            address: second.is_none().then_some(first),
            addresses: second.map_or_else(Vec::new, |cable| {
                vec![link("wan", at(cable.address)), link("lan", first)]
            }),
        }
    }
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

/// A host's static IPv6 address in the floating address's subnet.
fn static_ipv6(index: usize) -> String {
    format!("fd00:65::{}", index + 1)
}

/// Enables all interfaces that need only a token.
fn interfaces_config(home: &Path, has_ami_hub: bool) -> DoorsConfig {
    DoorsConfig {
        token_file: Some(home.join("token")),
        haast: Some(HaastDoor {
            socket: Some(home.join(HAAST_SOCKET)),
            listen: None,
        }),
        heartbeat: Some(HeartbeatDoor {
            socket: home.join("heartbeat/register"),
            apiauth: Vec::new(),
        }),
        sysadm: Some(SysadmDoor::default()),
        droonga: Some(DroongaDoor::default()),
        ami: has_ami_hub.then(|| AmiDoor {
            listen: Some(SocketAddr::from((Ipv4Addr::UNSPECIFIED, AMI_PORT))),
            users_file: Some(home.join("ami-users.yaml")),
            spool_dir: Some(home.join("spool")),
            ..AmiDoor::default()
        }),
        ..DoorsConfig::default()
    }
}

/// Adds the WebRTC listener, using the certificate in `folder`.
fn with_webrtc(interfaces_config: DoorsConfig, folder: &Path) -> DoorsConfig {
    let SelfSigned { certificate, key } = certificate::files_in(folder);
    let at = |port| Some(SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)));
    DoorsConfig {
        tls: Some(TlsFiles { certificate, key }),
        webrtc: Some(WebrtcDoor {
            listen: at(8088),
            tls_listen: at(8089),
            paths: vec![ARI_PATH.into()],
        }),
        ..interfaces_config
    }
}

/// Mounts a tmpfs, like `/run` on a real host, so that the sidecar's writes do not wait for a disk.
fn mount_memory(home: &Path) -> Result<()> {
    let mut mount = Command::new("mount");
    mount.args(["-t", "tmpfs", "-o", "size=256m", "tmpfs"]);
    output_of(mount.arg(home)).map(drop)
}

pub(crate) fn make_folder(path: &Path) -> Result<()> {
    fs::create_dir_all(path).with_context(|| format!("create {}", path.display()))
}

/// Mounts `rootfs` at `root`, with its changes kept in `disk`.
pub(crate) fn mount_overlay(root: &Path, disk: &Path, rootfs: &Path) -> Result<()> {
    let (upper, work) = (disk.join("upper"), disk.join("work"));
    make_folder(&upper)?;
    make_folder(&work)?;
    let layers = format!(
        "lowerdir={},upperdir={},workdir={}",
        rootfs.display(),
        upper.display(),
        work.display()
    );
    let mut overlay = Command::new("mount");
    overlay.args(["-t", "overlay", "overlay", "-o", &layers]);
    output_of(overlay.arg(root))?;
    // Benchmarks measure Asterisk's start as it is on a server.
    if !crate::programs::is_benchmark() {
        crate::asterisk_chroot::shorten_documentation(rootfs, root)?;
    }
    Ok(())
}

/// A root file system of the host's own, so that three Asterisks do not share a database; the configuration is at the same path in it.
fn mount_root(home: &Path, disk: &Path, rootfs: &Path) -> Result<()> {
    let root = home.join("root");
    mount_overlay(&root, disk, rootfs)?;
    let bound = bound_config(&root);
    make_folder(&bound)?;
    for folder in [
        "run/asterisk",
        "var/log/asterisk/cel-custom",
        "var/lib/asterisk/cache",
    ] {
        make_folder(&root.join(folder))?;
    }
    // A standby's filter is loaded from there.
    let mut proc = Command::new("mount");
    output_of(proc.args(["-t", "proc", "proc"]).arg(root.join("proc")))?;
    let mut bind = Command::new("mount");
    bind.arg("--bind").arg(home.join("config")).arg(&bound);
    output_of(&mut bind).map(drop)
}

/// A host's mount points, in unmount order.
pub(super) fn mounts(home: &Path) -> [PathBuf; 5] {
    let root = home.join("root");
    [
        root.join("proc"),
        bound_config(&root),
        root,
        home.join(SMALL_DISK),
        home.to_owned(),
    ]
}

/// Where the configuration folder beside `root` is found inside it.
fn bound_config(root: &Path) -> PathBuf {
    let config = root.with_file_name("config");
    let inside = config.strip_prefix("/").unwrap_or(&config);
    root.join(inside)
}
