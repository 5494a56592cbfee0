//! Servers with systemd: the Debian package and `pbxctl init`, editing Asterisk's files, services that follow the role, what Asterisk's user cannot get, and what happens around pbx-ha.

mod addresses;
mod ami;
mod backups;
mod brought;
mod editing;
mod editing_anywhere;
mod gui;
mod mariadb;
mod mariadb_access;
mod office;
mod package;
mod refused_signals;
mod replacement;
mod rights;
mod root_inputs;
mod same_server;
mod saved_secrets;
mod settings;
mod surroundings;
mod upgrade;
