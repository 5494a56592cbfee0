//! Changes of Asterisk's configuration.

mod brought;
mod changes;
mod database;
mod own_office;
mod samples;
mod supplied_image;
