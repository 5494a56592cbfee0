//! Whether a place in SQL is inside quotes or a comment, as MariaDB's lexer (`sql/sql_lex.cc`) sees it. Pure.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Code,
    SingleQuotes,
    DoubleQuotes,
    Backticks,
    Brackets,
    LineComment,
    BlockComment,
}

/// The character sets in which a character's second byte can be a backslash, a backtick or a bracket.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DoubleBytes {
    None,
    Gbk,
    Big5,
    ShiftJis,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Escapes {
    None,
    InSingleQuotes,
    InBothQuotes,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Comments {
    /// MariaDB stores `-/*!*/- 1` as `-- 1`, which was no comment when it parsed it.
    WithoutDashes,
    Usual,
    /// Also one that names a version, whose content is otherwise code.
    All,
}

/// All that a session can change about the lexer.
#[derive(Clone, Copy)]
pub struct Rules {
    escapes: Escapes,
    has_brackets: bool,
    double_bytes: DoubleBytes,
    comments: Comments,
}

/// Each step depends on one rule only, so under any rules it is a step of one of these.
const EXTREMES: [Rules; 2] = [
    Rules {
        escapes: Escapes::None,
        has_brackets: false,
        double_bytes: DoubleBytes::None,
        comments: Comments::WithoutDashes,
    },
    Rules {
        escapes: Escapes::InBothQuotes,
        has_brackets: true,
        double_bytes: DoubleBytes::Gbk,
        comments: Comments::All,
    },
];

impl Rules {
    pub fn of(sql_mode: &str, character_set: &str) -> Self {
        let has = |mode| sql_mode.split(',').any(|it| it == mode);
        Self {
            escapes: match (has("NO_BACKSLASH_ESCAPES"), has("ANSI_QUOTES")) {
                (true, _) => Escapes::None,
                (false, true) => Escapes::InSingleQuotes,
                (false, false) => Escapes::InBothQuotes,
            },
            has_brackets: has("MSSQL"),
            double_bytes: match character_set {
                "gbk" => DoubleBytes::Gbk,
                "big5" => DoubleBytes::Big5,
                "sjis" | "cp932" => DoubleBytes::ShiftJis,
                _ => DoubleBytes::None,
            },
            comments: Comments::Usual,
        }
    }

    pub fn has_double_bytes(self) -> bool {
        self.double_bytes != DoubleBytes::None
    }

    /// The state at the end of `line`, before its line break.
    pub fn after(self, mut state: State, line: &[u8]) -> State {
        let mut at = 0;
        while at < line.len() {
            // Most of a dump.
            if matches!(line[at], b'0'..=b'Z' | b'a'..=b'z' | b',' | b' ') {
                at += 1;
                continue;
            }
            let (next, length) = self.step(state, &line[at..]);
            (state, at) = (next, at + length);
        }
        state
    }

    /// The next state, and how many bytes lead there. A doubled quote counts as an end and a beginning.
    fn step(self, state: State, text: &[u8]) -> (State, usize) {
        use State::{
            Backticks, BlockComment, Brackets, Code, DoubleQuotes, LineComment, SingleQuotes,
        };
        match (state, text) {
            (BlockComment, [b'*', b'/', ..]) | (Brackets, [b']', b']', ..]) => {
                (if state == Brackets { Brackets } else { Code }, 2)
            }
            (BlockComment | LineComment, _) => (state, 1),
            (_, [first, 0x40..=0xfe, ..]) if self.begins_pair(*first) => (state, 2),
            (SingleQuotes, [b'\\', _, ..]) if self.escapes != Escapes::None => (state, 2),
            (DoubleQuotes, [b'\\', _, ..]) if self.escapes == Escapes::InBothQuotes => (state, 2),
            (SingleQuotes, [b'\'', ..])
            | (DoubleQuotes, [b'"', ..])
            | (Backticks, [b'`', ..])
            | (Brackets, [b']', ..]) => (Code, 1),
            (Code, [b'\'', ..]) => (SingleQuotes, 1),
            (Code, [b'"', ..]) => (DoubleQuotes, 1),
            (Code, [b'`', ..]) => (Backticks, 1),
            (Code, [b'[', ..]) if self.has_brackets => (Brackets, 1),
            (Code, [b'#', ..]) => (LineComment, 1),
            (Code, [b'-', b'-'] | [b'-', b'-', 0..=b' ' | 0x7f, ..])
                if self.comments != Comments::WithoutDashes =>
            {
                (LineComment, 2)
            }
            (Code, [b'/', b'*', b'!', ..] | [b'/', b'*', b'M', b'!', ..])
                if self.comments != Comments::All =>
            {
                (Code, 2)
            }
            (Code, [b'/', b'*', ..]) => (BlockComment, 2),
            _ => (state, 1),
        }
    }

    fn begins_pair(self, byte: u8) -> bool {
        matches!(
            (self.double_bytes, byte),
            (DoubleBytes::Gbk, 0x81..=0xfe)
                | (DoubleBytes::Big5, 0xa1..=0xf9)
                | (DoubleBytes::ShiftJis, 0x81..=0x9f | 0xe0..=0xfc)
        )
    }
}

impl State {
    const ALL: [Self; 7] = [
        Self::Code,
        Self::SingleQuotes,
        Self::DoubleQuotes,
        Self::Backticks,
        Self::Brackets,
        Self::LineComment,
        Self::BlockComment,
    ];

    pub fn in_next_line(self) -> Self {
        if self == Self::LineComment {
            Self::Code
        } else {
            self
        }
    }
}

/// The states that a text can have led to, if its rules are unknown.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct States(u8);

impl States {
    pub fn any() -> Self {
        State::ALL.into_iter().fold(Self::default(), Self::with)
    }

    pub fn with(self, state: State) -> Self {
        Self(self.0 | 1 << state as u8)
    }

    pub fn without(self, state: State) -> Self {
        Self(self.0 & !(1 << state as u8))
    }

    pub fn has(self, state: State) -> bool {
        self.with(state) == self
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub fn iter(self) -> impl Iterator<Item = State> {
        State::ALL.into_iter().filter(move |it| self.has(*it))
    }

    pub fn in_next_line(self) -> Self {
        let states = self.iter().map(State::in_next_line);
        states.fold(Self::default(), Self::with)
    }

    /// Like [`Rules::after`].
    pub fn after(self, line: &[u8]) -> Self {
        let mut reached = vec![Self::default(); line.len() + 1];
        reached[0] = self;
        for at in 0..line.len() {
            for state in reached[at].iter() {
                for (next, length) in EXTREMES.map(|it| it.step(state, &line[at..])) {
                    reached[at + length] = reached[at + length].with(next);
                }
            }
        }
        reached[line.len()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_depends_on_the_mode_and_the_character_set() {
        let cases: [(&[u8], &str, &str, State); 12] = [
            (br"'a\'", "", "utf8mb4", State::SingleQuotes),
            (br"'a\'", "NO_BACKSLASH_ESCAPES", "utf8mb4", State::Code),
            (br#""a\""#, "", "utf8mb4", State::DoubleQuotes),
            (br#""a\""#, "ANSI_QUOTES", "utf8mb4", State::Code),
            (br"`a\` 'b''c'", "", "utf8mb4", State::Code),
            (b"[a]]'] # '", "MSSQL", "utf8mb4", State::LineComment),
            (b"'\x95\\'", "", "sjis", State::Code),
            (b"'\x95\\'", "", "latin1", State::SingleQuotes),
            (b"1 --1 /* ' */", "", "utf8mb4", State::Code),
            (b"1 --", "", "utf8mb4", State::LineComment),
            (b"/*!50003 '*/", "", "utf8mb4", State::SingleQuotes),
            (b"2 */*/ 3", "", "utf8mb4", State::BlockComment),
        ];
        for (line, mode, character_set, wanted) in cases {
            let shown = line.escape_ascii();
            let found = Rules::of(mode, character_set).after(State::Code, line);
            assert_eq!(found, wanted, "{shown} in {mode}");
            let possible = States::default().with(State::Code).after(line);
            assert!(possible.has(wanted), "{shown}");
        }
    }
}
