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
mod overwritten;
mod reloads;
mod requirements;
mod samples;
mod seed;
