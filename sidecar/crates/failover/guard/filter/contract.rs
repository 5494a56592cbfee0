//! What the filter has in common with the leash and with the sidecar's probe.

use core::ffi::CStr;

/// The filter refuses while its process's parent has this name. Any user may read that, and Asterisk may change its user.
pub const STANDBY_LEASH: &CStr = c"pbx-leash-idle";

/// An OPTIONS with this line reaches a standby's Asterisk.
pub const PROBE_HEADER: &str = "X-Pbx-Ha-Probe: standby";

/// This line of a 503 tells the filter's from Asterisk's own.
pub const REFUSAL_HEADER: &str = "Warning: 399 pbx-ha \"This node is a standby\"";
