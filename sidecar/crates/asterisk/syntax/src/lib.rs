//! How Asterisk splits and unquotes text, and the encoders that keep a text whole; AMI's framing ([`ami`]), and text that is not UTF-8 ([`raw_text`]). Pure.
//!
//! These are all the ways in which the sidecar gives text to Asterisk. A new one needs a row here.
//!
//! | text | Asterisk | encoder |
//! |---|---|---|
//! | any AMI header | ends it at LF, and skips blanks at its start (`get_input`) | `ami_client/codec.rs` refuses line ends and long lines |
//! | names and values in `Queue…`, `Confbridge…`, `MWI…`, `PJSIP…`, `DBGet`, `VoicemailRefresh`, `Status`, `Reload` | takes the header as it is | none further |
//! | `Variable` of Originate | splits and unquotes, then cuts at the first `=` (`man_do_variable_value`) | [`arguments::originate_assignment`] |
//! | the lists for `MSet` | splits and unquotes, then unquotes the name again (`pbx_builtin_setvar_multiple`) | [`arguments::mset_assignment`] |
//! | arguments that the sidecar makes for Dial, Bridge, Park, `DIALGROUP()`, `DIALPLAN_EXISTS()` | splits and unquotes (`__ast_app_separate_args`) | [`arguments::escape`] |
//! | the argument of an option, as in `F(…)` | unquotes it once more (`parse_options`) | [`arguments::escape`] once more |
//! | `File` and `Options` of `MixMonitor` | joins them with `Command`, and splits again (`manager_mixmonitor`) | [`arguments::escape`] |
//! | `Command` of `MixMonitor` | expands variables, and gives it to a shell (`launch_monitor_thread`) | only the dialplan's own, by [`expand_command`] |
//! | arguments of a repeated application, hangup handlers | reads them as it did the first time | none: they go back as they came |
//! | lines of the user's `[globals]` and hints, to evaluate them | expands variables, but not their values | none: they go back as they came (`upkeep/globals.rs`) |
//! | the sidecar's dialplan | expands variables, but not their values | foreign text stands only in variables |
//! | targets of Goto and `GotoIf` | splits at `,` and `:`, and has no escape (`pbx_parseable_goto`) | `DialplanStep::target` refuses those |
//! | dial strings | splits at `/` and `&` | `is_dial_safe` allows a list of characters; URI headers are percent-encoded |
//! | `chan_sip`'s peers for `ChanIsAvail` | splits at `&`, `,` and `/` | `peer_of` allows a list of characters |
//! | `Channel` and `CallerID` of a call record | splits at `@`, `/` and `<` | `sanitize` allows a list of characters |
//! | words of a CLI command | splits at blanks and unquotes (`parse_args`) | [`cli_word`] |
//! | keys and values of AstDB | runs SQL inside a CLI command | hexadecimal literals, in `astdb/queries.rs` |
//! | the user's tables in lines of extconfig.conf, and in their subqueries | splits at `,`, and puts the name into SQL as it is | `config/src/reading/extconfig.rs`; names are only the user's own |
//! | ARI | decodes a path and JSON | `ari.rs` |
//! | a node's values in configuration files | ends a line at `;` | `config/src/overlays/placeholders.rs` |
//!
//! Not here: what users send through the AMI hub or `pbxctl console`, and the extension of a test call, which users write in Asterisk's syntax.

pub mod ami;
pub mod arguments;
pub mod functions;
pub mod last_log_lines;
pub mod raw_text;

/// Makes a text one word of a CLI command.
pub fn cli_word(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', r"\\").replace('"', "\\\""))
}

/// Replaces each `^{NAME}` that has a value in a command of `MixMonitor`, as Asterisk does when the recording starts. At a recovery that variable
/// may hold other text. `None` if Asterisk might expand a value again, for which there is no escape.
pub fn expand_command<'a>(
    command: &str,
    value_of: impl Fn(&str) -> Option<&'a str>,
) -> Option<String> {
    let mut parts = command.split("^{");
    let mut expanded = parts.next()?.to_owned();
    for part in parts {
        let known = part
            .split_once('}')
            .and_then(|(name, rest)| Some((value_of(name)?, rest)));
        match known {
            Some((value, _)) if value.contains(['$', '^', '{', '}', '[', ']']) => return None,
            Some((value, rest)) => expanded.extend([value, rest]),
            None => expanded.extend(["^{", part]),
        }
    }
    Some(expanded)
}
