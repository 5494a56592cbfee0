//! Changes of Asterisk's configuration.

mod declined_modules;
mod image_modules;
mod overwritten;
mod reloads;
mod samples;
