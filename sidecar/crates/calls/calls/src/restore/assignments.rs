//! Variables on their way to the new channels: in the headers of Originate, or in numbered lists for `MSet`, which the originated channel carries.

use std::fmt::Display;

use pbx_syntax::arguments::{max_escaped_bytes, mset_assignment, originate_assignment};

use crate::channels::bare;
use crate::dialplan;

/// What a header `Variable` holds; AMI's lines end at 1,000 bytes.
const LINE_BYTES: usize = 980;
/// A list, once it is escaped, leaves room in its line for its name and for the way to the next list.
const LIST_BYTES: usize = 885;
/// Asterisk splits a header into at most 64 assignments.
const MAX_ASSIGNMENTS: usize = 60;

/// Assignments in their order. Of two to one name the later stays.
#[derive(Default)]
pub struct Assignments(pub Vec<(String, String)>);

impl Assignments {
    pub fn set(&mut self, name: &str, value: impl Display) {
        self.0.retain(|(known, _)| bare(known) != bare(name));
        self.0.push((name.to_owned(), value.to_string()));
    }

    pub fn extend<'a>(&mut self, more: impl IntoIterator<Item = &'a (Box<str>, Box<str>)>) {
        for (name, value) in more {
            self.set(name, value);
        }
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(known, _)| bare(known) == name)
    }

    /// The values of Originate's headers `Variable`.
    pub fn into_lines(mut self) -> Vec<String> {
        // Asterisk sets the variables from the last to the first.
        self.0.reverse();
        self.joined(originate_assignment, LINE_BYTES, str::len)
    }

    /// Joined by commas, in texts whose `size` is at most `limit`.
    fn joined(
        &self,
        encode: fn(&str, &str) -> String,
        limit: usize,
        size: fn(&str) -> usize,
    ) -> Vec<String> {
        let (mut texts, mut used) = (Vec::<String>::new(), (limit, 0));
        for (name, value) in &self.0 {
            let text = format!(",{}", encode(name, value));
            used = (used.0 + size(&text), used.1 + 1);
            match texts.last_mut() {
                Some(last) if used.0 <= limit && used.1 <= MAX_ASSIGNMENTS => *last += &text,
                _ => {
                    used = (size(&text), 1);
                    texts.push(text[1..].to_owned());
                }
            }
        }
        texts
    }
}

/// Each list names the one after it.
#[derive(Default)]
pub struct Lists {
    pub variables: Assignments,
    /// Hangup handlers for the originated channel, which read a list in the place of a channel that was never made.
    pub handlers: Vec<String>,
    /// The channels of a chain read the lists from the originated one. Inheritance would have to reach all later channels too.
    pub is_of_chain: bool,
}

impl Lists {
    /// The value of `PBXHA_LIST` for the list that is added next.
    pub fn next_name(&self) -> String {
        self.name(self.variables.0.len() + 1)
    }

    fn name(&self, number: usize) -> String {
        if self.is_of_chain {
            format!("MASTER_CHANNEL(PBXHA_{number})")
        } else {
            format!("PBXHA_{number}")
        }
    }

    /// Adds lists, after the last of which the channel goes to the priority `then`; returns the name of the first.
    pub fn add(&mut self, inheritance: &str, assignments: &Assignments, then: u32) -> String {
        let lists = assignments.joined(mset_assignment, LIST_BYTES, max_escaped_bytes);
        let inheritance = if self.is_of_chain { "" } else { inheritance };
        let before = self.variables.0.len();
        let last = before + lists.len();
        for (number, text) in (before + 1..).zip(lists) {
            let goto = if number == last {
                then
            } else {
                dialplan::ASSIGN
            };
            let text = format!(
                "{text},PBXHA_LIST={},PBXHA_GOTO={goto}",
                self.name(number + 1)
            );
            self.variables
                .set(&format!("{inheritance}PBXHA_{number}"), text);
        }
        self.name(before + 1)
    }
}
