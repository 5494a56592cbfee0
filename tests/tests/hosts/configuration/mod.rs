//! Changes of Asterisk's configuration.

mod reloads;
mod samples;
