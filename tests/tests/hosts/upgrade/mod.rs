//! What earlier releases stored and offered, and their programs beside the working tree's.

mod mixed_versions;
mod samples;
