//! Reads the files as Asterisk does. Begin with `sources.rs`, `parser.rs` (one file) and `tree.rs` (with includes); the others each read one subject.

pub(crate) mod acl;
pub(crate) mod cdr;
pub(crate) mod contacts;
pub(crate) mod databases;
pub(crate) mod dialplan;
pub(crate) mod dialplan_effects;
pub(crate) mod doors;
pub(crate) mod extconfig;
pub(crate) mod http_access;
pub mod hub_addresses;
pub(crate) mod listeners;
pub(crate) mod load_time;
pub(crate) mod login_logs;
pub(crate) mod lua;
pub(crate) mod manager;
pub(crate) mod named_files;
pub(crate) mod offered;
pub(crate) mod parser;
pub(crate) mod ports;
pub(crate) mod run_user;
pub(crate) mod sorcery;
pub(crate) mod sources;
pub(crate) mod stand_ins;
pub(crate) mod transports;
pub(crate) mod tree;
pub(crate) mod trunks_static;
