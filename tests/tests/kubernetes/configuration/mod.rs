//! Changes of Asterisk's configuration.

mod changes;
mod samples;
