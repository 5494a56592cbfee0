//! Asterisk raises no event for a mute, and cannot be asked for it. So the hub notes each one in a variable of the channel, whose `VarSet` tells
//! the recovery of calls.

use pbx_syntax::ami::Frame;

/// Its value is the direction and the state, as in `in=on`.
pub const VARIABLE: &str = "PBXHA_MUTE";

/// The action that follows `frame`, if that mutes or unmutes a channel.
pub(super) fn note(frame: &Frame<'_>) -> Option<Vec<u8>> {
    let (direction, state) = if frame.action.eq_ignore_ascii_case(b"MuteAudio") {
        (frame.get("Direction")?, "State")
    } else if frame.action.eq_ignore_ascii_case(b"Setvar") {
        let function = frame.get("Variable")?.strip_prefix(b"MUTEAUDIO(")?;
        (function.strip_suffix(b")")?, "Value")
    } else {
        return None;
    };
    // As `mute_channel` of res/res_mutestream.c.
    let direction = ["in", "out", "all"]
        .into_iter()
        .find(|it| it.as_bytes() == direction)?;
    frame.get(state)?;
    let state = if frame.is_true(state) { "on" } else { "off" };
    let rest = format!("\r\nVariable: {VARIABLE}\r\nValue: {direction}={state}\r\n\r\n");
    let channel = frame.get("Channel").filter(|it| !it.is_empty())?;
    Some([b"Action: Setvar\r\nChannel: ", channel, rest.as_bytes()].concat())
}
