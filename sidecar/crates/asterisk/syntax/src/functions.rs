//! Which functions of the dialplan have an effect outside their call, such as a request, a command or a write to a database.
//!
//! The lists name those that have none. `func_odbc` and other people's modules choose their own names, so every other function counts as having one.

/// Reading these changes nothing, or only the channel.
#[rustfmt::skip]
const HARMLESS_READS: &[&str] = &[
    "ABS", "AES_DECRYPT", "AES_ENCRYPT", "AGENT", "AMI_CLIENT", "AST_CONFIG", "AST_SORCERY", "BASE64_DECODE", "BASE64_ENCODE", "BASENAME", "BLACKLIST",
    "CALENDAR_BUSY", "CALENDAR_EVENT", "CALENDAR_QUERY", "CALENDAR_QUERY_RESULT", "CHANNELS", "CHANNEL_EXISTS", "CONFBRIDGE_CHANNELS", "CONFBRIDGE_INFO",
    "CSV_QUOTE", "CUT", "DB", "DB_EXISTS", "DB_KEYCOUNT", "DB_KEYS", "DEC", "DEVICE_STATE", "DIALGROUP", "DIALPLAN_EXISTS", "DIGIT_SUM", "DIRNAME",
    "DUNDILOOKUP", "ENUMLOOKUP", "EXCEPTION", "EXISTS", "EXTENSION_STATE", "FIELDNUM", "FIELDQTY", "FILE", "FILE_COUNT_LINE", "FILE_FORMAT", "FILTER",
    "GLOBAL_EXISTS", "GROUP_COUNT", "GROUP_LIST", "GROUP_MATCH_COUNT", "HANGUPCAUSE", "HANGUPCAUSE_KEYS", "HASHKEYS", "HINT", "ICONV", "IF", "IFMODULE",
    "IFTIME", "IMPORT", "INC", "ISNULL", "JSON_DECODE", "KEYPADHASH", "LEN", "LISTFILTER", "LOCAL_PEEK", "LOCK", "LTRIM", "MATH", "MAX", "MD5", "MIN",
    "MIXMONITOR", "PARK_GET_CHANNEL", "PASSTHRU", "PJSIP_AOR", "PJSIP_CONTACT", "PJSIP_DIAL_CONTACTS", "PJSIP_ENDPOINT", "PJSIP_HEADERS", "PJSIP_PARSE_URI",
    "PJSIP_RESPONSE_HEADER", "POP", "PRESENCE_STATE", "QUEUE_EXISTS", "QUEUE_GET_CHANNEL", "QUEUE_MEMBER", "QUEUE_MEMBER_COUNT", "QUEUE_MEMBER_LIST",
    "QUEUE_MEMBER_PENALTY", "QUEUE_VARIABLES", "QUEUE_WAITING_COUNT", "QUOTE", "RAND", "REALTIME", "REALTIME_FIELD", "REALTIME_HASH", "REGEX", "REPLACE",
    "RTRIM", "SAYFILES", "SHA1", "SHIFT", "SORT", "SPRINTF", "SQL_ESC", "STACK_PEEK", "STAT", "STIR_SHAKEN", "STRBETWEEN", "STRFTIME", "STRPTIME",
    "STRREPLACE", "SYSINFO", "TOLOWER", "TOUPPER", "TRIM", "TRYLOCK", "TXTCIDNAME", "UNLOCK", "URIDECODE", "URIENCODE", "UUID", "VALID_EXTEN",
    "VARIABLE_EXISTS", "VERSION", "VMCOUNT", "VM_INFO",
];
/// Those that are registered with `AST_CFE_READ` or `AST_CFE_BOTH`.
#[rustfmt::skip]
const PRIVILEGED_READS: &[&str] = &["DB", "DB_DELETE", "FILE", "FILE_COUNT_LINE", "FILE_FORMAT", "LOCK", "PERIODIC_HOOK", "REALTIME_DESTROY", "SHELL", "STAT", "TRYLOCK", "UNLOCK"];
/// What these read and write ends with the process.
#[rustfmt::skip]
const IN_MEMORY: &[&str] = &[
    "AGC", "ARRAY", "CALLCOMPLETION", "CALLERID", "CDR", "CDR_PROP", "CHANNEL", "CONFBRIDGE", "CONNECTEDLINE", "CURLOPT", "DENOISE", "ENV", "FAXOPT",
    "FEATURE", "FEATUREMAP", "GLOBAL", "GROUP", "HASH", "JITTERBUFFER", "LOCAL", "MASTER_CHANNEL", "MUTEAUDIO", "PITCH_SHIFT", "PJSIP_DTMF_MODE",
    "PJSIP_HEADER", "PJSIP_MEDIA_OFFER", "PUSH", "REDIRECTING", "SHARED", "TALK_DETECT", "TIMEOUT", "UNSHIFT", "VOLUME",
];

/// Whether a step's arguments, as the dialplan has them, call such a function.
pub fn has_effect_when_evaluated(arguments: &str) -> bool {
    called_by(arguments).any(|name| !is_among(HARMLESS_READS, name) && !is_among(IN_MEMORY, name))
}

/// Whether a text calls a function that gives AMI an empty value.
pub fn needs_privileges(text: &str) -> bool {
    called_by(text).any(|name| is_among(PRIVILEGED_READS, name))
}

fn called_by(text: &str) -> impl Iterator<Item = &str> {
    let is_in_name = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    text.split("${").skip(1).filter_map(move |expression| {
        let after_name = expression.trim_start_matches(is_in_name);
        let name = &expression[..expression.len() - after_name.len()];
        after_name.starts_with('(').then_some(name)
    })
}

/// Whether an assignment to this variable or function has such an effect.
pub fn has_effect_when_written(target: &str) -> bool {
    let function = target.split_once('(');
    function.is_some_and(|(name, _)| !is_among(IN_MEMORY, name.trim_start_matches('_')))
}

fn is_among(names: &[&str], name: &str) -> bool {
    names.iter().any(|it| it.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_function_that_is_not_known_has_an_effect() {
        for arguments in ["R=${CURL(${URL})}", "$[${LEN(${BOOK_ORDER(1)})}>0]?a"] {
            assert!(has_effect_when_evaluated(arguments), "{arguments}");
        }
        for arguments in ["CURL(a)", "${CURL}(a)", "${DB(a/${CALLERID(num)})}"] {
            assert!(!has_effect_when_evaluated(arguments), "{arguments}");
        }
        let written = ["DB(a/b)", "ODBC_PAY()", "CDR(userfield)", "__A"];
        assert_eq!(
            written.map(has_effect_when_written),
            [true, true, false, false]
        );
    }
}
