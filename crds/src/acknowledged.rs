//! Warnings that the owner has acknowledged. They are lines of a file among Asterisk's, so that every node and every backup has them.

use std::collections::BTreeSet;

use crate::reason::Acknowledgement;
use crate::report::Problem;

/// Its lines are `REASON: MESSAGE`, as `pbxctl status` prints them.
pub const FILE: &str = "pbx-ha-acknowledged";

/// The content of [`FILE`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acknowledged(BTreeSet<String>);

/// A problem as a line of [`FILE`].
pub fn line_of(problem: &Problem) -> String {
    format!(
        "{}: {}",
        problem.reason,
        problem.message.replace(char::is_control, " ")
    )
}

/// Without what differs while the cause is the same: the node in `on NODE:`, and the numbers of lines, which move with every edit.
fn essence(line: &str) -> String {
    let (mut words, mut names_node) = (Vec::new(), false);
    for word in line.split_whitespace() {
        let place = word
            .split_once(".conf:")
            .filter(|(_, rest)| rest.starts_with(|it: char| it.is_ascii_digit()));
        // `Reason: Asterisk on NODE:`
        let is_node = names_node && words.len() <= 3 && word.ends_with(':');
        words.push(if is_node {
            ""
        } else {
            place.map_or(word, |(file, _)| file)
        });
        names_node = word == "on";
    }
    words.join(" ")
}

impl Acknowledged {
    /// Other lines than those of problems match nothing, and so may be comments.
    pub fn parse(text: &str) -> Self {
        Self(text.lines().map(essence).collect())
    }

    /// A message that names anything more is a new warning.
    pub fn covers(&self, problem: &Problem) -> bool {
        !self.0.is_empty()
            && problem.reason.row().acknowledgement == Acknowledgement::InFile
            && self.0.contains(&essence(&line_of(problem)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_stays_acknowledged_on_another_node_and_line_but_not_with_another_cause() {
        let file = "  AsteriskIncomplete: Asterisk on a: extensions.conf:7: there is no sound x\r\n# since May\r\nNoActive: no node is active";
        let covers = |reason: &str, message: &str| {
            let (reason, message) = (crate::Reason::named(reason), message.into());
            Acknowledged::parse(file).covers(&Problem { reason, message })
        };
        assert!(covers(
            "AsteriskIncomplete",
            "Asterisk on b: extensions.conf:19: there is no sound x"
        ));
        assert!(!covers(
            "AsteriskIncomplete",
            "Asterisk on a: extensions.conf:7: there is no sound y"
        ));
        assert!(!covers(
            "AsteriskIncomplete",
            "Asterisk on a: extensions.conf:7: there is no sound x; and 1 more"
        ));
        assert!(!covers("NoActive", "no node is active"));
    }
}
