//! Permission classes, as manager.conf names them: the events a user may receive (`read`) and the actions it may send (`write`).

/// In the order of Asterisk's `manager.h`; the position is the bit.
const NAMES: [&str; 21] = [
    "system",
    "call",
    "log",
    "verbose",
    "command",
    "agent",
    "user",
    "config",
    "dtmf",
    "reporting",
    "cdr",
    "dialplan",
    "originate",
    "agi",
    "hookresponse",
    "cc",
    "aoc",
    "test",
    "security",
    "message",
    "none",
];
/// A class that this list does not know: only `all` includes it.
const OTHER: u32 = 1 << 31;

/// Asterisk's mask of all classes.
pub(crate) const ALL_MASK: u32 = u32::MAX >> 1;

/// A set of permission classes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Classes(u32);

impl Classes {
    /// No class.
    pub const NONE: Self = Self(0);
    /// Every class, those of modules yet to be written too.
    pub const ALL: Self = Self(u32::MAX);
    /// `system`: may run programs.
    pub const SYSTEM: Self = Self(1);
    /// `dialplan`: `Newexten` and `VarSet`.
    pub(crate) const DIALPLAN: Self = Self(1 << 11);
    /// Either of `system` and `agi`.
    pub(crate) const SYSTEM_OR_AGI: Self = Self(1 | (1 << 13));

    /// Reads a list such as `call,reporting` or `all`, as users write it. The error names the word that is no class.
    pub fn parse(text: &str) -> Result<Self, String> {
        let words = text
            .split(',')
            .map(str::trim)
            .filter(|word| !word.is_empty());
        words.into_iter().try_fold(Self::NONE, |sum, word| {
            if word.eq_ignore_ascii_case("all") {
                return Ok(Self::ALL);
            }
            let bit = bit_of(word.as_bytes()).ok_or_else(|| word.to_owned())?;
            Ok(Self(sum.0 | bit))
        })
    }

    /// Parses a client's event mask as Asterisk does: a number is a bit mask, an unknown word is ignored. `None` if empty or out of range.
    pub(crate) fn of_mask(text: &str) -> Option<Self> {
        let text = text.trim();
        if text.bytes().all(|byte| byte.is_ascii_digit()) {
            let mask = text.parse().ok().filter(|mask| *mask <= ALL_MASK)?;
            return Some(Self::of_number(mask));
        }
        let is_one_of = |words: [&str; 5]| words.iter().any(|word| text.eq_ignore_ascii_case(word));
        if is_one_of(["yes", "true", "y", "t", "on"]) {
            return Some(Self::ALL);
        }
        if is_one_of(["no", "false", "n", "f", "off"]) {
            return Some(Self::NONE);
        }
        let words = text.split(',').map(str::trim);
        let bits = words.map(|word| match word {
            _ if word.eq_ignore_ascii_case("all") => u32::MAX,
            _ if word.eq_ignore_ascii_case("none") => 0,
            _ => bit_of(word.as_bytes()).unwrap_or(0),
        });
        Some(Self(bits.fold(0, |sum, bit| sum | bit)))
    }

    /// Converts Asterisk's numeric mask: the bits match ours up to `security`, and `message` is bit 30.
    fn of_number(mask: u32) -> Self {
        const MESSAGE: u32 = 1 << 30;
        if mask == ALL_MASK {
            return Self::ALL;
        }
        let own = bit_of(b"message").expect("it is among the names");
        let message = if mask & MESSAGE == 0 { 0 } else { own };
        Self((mask & (own - 1)) | message)
    }

    /// Parses the privilege of an event or action (`call,all`, `<none>`). `all` is ignored; an unknown class becomes `OTHER`.
    pub(crate) fn of_privilege(text: &[u8]) -> Self {
        let words = text.split(|&byte| byte == b',').map(<[u8]>::trim_ascii);
        let bits = words.map(|word| match word {
            b"" | b"all" | b"<none>" => 0,
            word => bit_of(word).unwrap_or(OTHER),
        });
        Self(bits.fold(0, |sum, bit| sum | bit))
    }

    pub(crate) fn bits(self) -> u32 {
        self.0
    }

    pub(crate) fn from_bits(bits: u32) -> Self {
        Self(bits)
    }

    /// Names these classes for a "Permission denied" message.
    pub(crate) fn needed(self) -> String {
        let known: Vec<&str> = NAMES
            .iter()
            .enumerate()
            .filter(|(at, _)| self.0 & (1 << at) != 0)
            .map(|(_, name)| *name)
            .collect();
        match known.as_slice() {
            [] => "the class all".to_owned(),
            [one] => format!("the class {one}"),
            several => format!("one of the classes {}", several.join(", ")),
        }
    }

    /// The classes missing from a list as Asterisk prints it, such as `system,call`.
    pub(crate) fn missing_in(printed: &str) -> Vec<&'static str> {
        let has = |name: &str| printed.split(',').any(|word| word.trim() == name);
        // Asterisk 20 and later have no `hookresponse` events, and `none` is not a class.
        let counts = |name: &&str| !matches!(*name, "hookresponse" | "none") && !has(name);
        if has("all") {
            return Vec::new();
        }
        NAMES.iter().copied().filter(counts).collect()
    }

    /// Whether every class of `others` is in this set.
    pub fn includes(self, others: Self) -> bool {
        self.0 & others.0 == others.0
    }

    /// Whether the sets share a class, or `required` is empty. This is Asterisk's permission check for actions.
    pub fn permits(self, required: Self) -> bool {
        required == Self::NONE || self.0 & required.0 != 0
    }
}

fn bit_of(word: &[u8]) -> Option<u32> {
    let at = NAMES
        .iter()
        .position(|name| word.eq_ignore_ascii_case(name.as_bytes()))?;
    Some(1 << at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_needs_all_its_classes_and_an_action_needs_one() {
        let user = Classes::parse("call, reporting").unwrap();
        assert!(user.includes(Classes::of_privilege(b"call,all")));
        assert!(!user.includes(Classes::of_privilege(b"system,call,all")));
        assert!(user.permits(Classes::of_privilege(b"system,call,all")));
        assert!(!user.permits(Classes::of_privilege(b"command,all")));
        assert!(user.permits(Classes::of_privilege(b"<none>")));
    }

    #[test]
    fn an_unknown_class_is_for_all_alone() {
        let new = Classes::of_privilege(b"telepathy,all");
        assert!(Classes::ALL.includes(new));
        let every = Classes::parse(&NAMES.join(",")).unwrap();
        assert!(!every.includes(new));
        assert_eq!(Classes::parse("call,telepathy").unwrap_err(), "telepathy");
    }
}
