//! Voicemail in archives: [`export`] and [`import`]. A message is saved and restored whole, whatever its number.

#[cfg(test)]
mod archive_tests;
pub mod export;
pub mod import;
