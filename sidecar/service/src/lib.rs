//! Code that the sidecar and the stand-alone AMI hub share: the log format, certificate reloading, and watched folders.

pub mod certificate;
pub mod folder_watch;
pub mod log;
