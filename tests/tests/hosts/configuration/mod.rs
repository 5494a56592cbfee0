//! Changes of Asterisk's configuration.

mod declined_modules;
mod file_actions;
mod image_mail;
mod image_modules;
mod interrupted_trials;
mod large;
mod load_errors;
mod named_files;
mod node_values;
mod old_asterisk;
mod only_what_changed;
mod overwritten;
mod reloads;
mod renewals;
mod requirements;
mod samples;
mod seed;
