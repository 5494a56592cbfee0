//! Changes of Asterisk's configuration.

mod declined_modules;
mod reloads;
mod samples;
