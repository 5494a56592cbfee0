//! Fixtures built from real components: a multi-node local Kubernetes without Docker, Debian's Asterisk, images built without a
//! registry, and network namespaces. On top of them are pbx-ha on hosts ([`bare_hosts`]) and on Kubernetes ([`test_cluster`]), fault scenarios ([`scenario`]),
//! and clients and observers ([`call`], [`probe`], [`watcher`], [`sidecar_log`]). Used by the test binaries `hosts` and `kubernetes`, the benchmarks and xtask.
//! [`chaos`] judges an [`office`] at work while [`troubles`] befall its [`site`].
//! Tests build and install nothing: see [`programs`] and [`prerequisites`]. Everything here blocks; an async test calls it through `spawn_blocking`.

pub mod ami;
pub mod ari;
pub mod asterisk_chroot;
pub mod bare_hosts;
pub mod brought;
pub mod browser;
pub mod browser_phone;
pub mod call;
pub mod call_capture;
pub mod call_cost;
pub mod call_flows;
pub mod chaos;
pub mod clock;
pub mod cluster;
pub mod ctl;
pub mod database;
pub mod deb;
pub mod failover;
pub mod fleet;
pub mod http;
pub mod images;
pub mod interfaces;
pub mod kube_build;
pub mod linphone;
pub mod logs;
pub mod manual;
pub mod measure;
pub mod neighbours;
pub mod networks;
pub mod object_store;
pub mod office;
pub mod phone;
pub mod pjsip_phone;
pub mod plain_asterisk;
pub mod prerequisites;
pub mod probe;
pub mod programs;
pub mod prometheus;
pub mod provider;
pub mod recovery;
pub mod release_folder;
pub mod results;
pub mod rtp;
pub mod scenario;
pub mod sidecar_log;
pub mod sipp;
pub mod site;
pub mod softphone;
pub mod split_brain;
pub mod spool;
pub mod systemd_server;
pub mod test_cluster;
pub mod tls_phones;
pub mod troubles;
pub mod tutorial;
pub mod wake_up;
pub mod watcher;

pub use pbx_testkit::{
    certificate, clients, config_reader, linux_ha, netns, packages, progress, tools,
};
