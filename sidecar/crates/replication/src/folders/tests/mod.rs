//! The store with its engine, on real folders.

mod files;
mod pair;
mod voicemail;
