//! What becomes of an edit in this node's folder. Pure.
//!
//! | this node | its edits |
//! |---|---|
//! | is active | are saved |
//! | knows of another active | are set aside |
//! | hears a majority, in which nobody has known an active for 15 s | are saved: they may be what lets Asterisk start |
//! | was a standby, and hears no majority | are set aside: the others may have an active |
//! | otherwise | wait for one of these |

use std::time::Duration;

use pbx_api::View;
use pbx_core::BootTime;

const VACANCY_TIME: Duration = Duration::from_secs(15);

/// What a node knows of the role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Situation {
    Active,
    Standby,
    /// A majority is heard, and none of it knows an active.
    Vacant,
    /// This node knows no active, but there may be one.
    CutOff,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EditRule {
    Save,
    SetAside,
    Wait,
}

impl Situation {
    pub fn of(view: &View) -> Self {
        match view.active {
            Some(seat) if seat == view.own => Self::Active,
            Some(_) => Self::Standby,
            None => {
                let heard = view.nodes.iter().filter(|node| node.is_up);
                let reports = heard.filter_map(|node| node.report.as_ref());
                let knows_active: Vec<_> = reports.map(|it| it.active.is_some()).collect();
                Self::without_active(&knows_active, view.nodes.len())
            }
        }
    }

    /// `knows_active`: of each node that is heard, this one included.
    fn without_active(knows_active: &[bool], node_count: usize) -> Self {
        if 2 * knows_active.len() > node_count && !knows_active.contains(&true) {
            Self::Vacant
        } else {
            Self::CutOff
        }
    }
}

#[derive(Debug, Default)]
pub struct EditPolicy {
    vacant_since: Option<BootTime>,
    /// The last active that this node knew was another, and no long vacancy has followed.
    was_standby: bool,
}

impl EditPolicy {
    /// A node without a version has nothing of which its folder could be an edit.
    pub fn decide(&mut self, now: BootTime, situation: Situation, has_version: bool) -> EditRule {
        let since = self.vacant_since.take().unwrap_or(now);
        self.vacant_since = (situation == Situation::Vacant).then_some(since);
        let rule = match situation {
            Situation::Active => EditRule::Save,
            Situation::Standby => EditRule::SetAside,
            Situation::Vacant if has_version && now.since(since) >= VACANCY_TIME => EditRule::Save,
            Situation::CutOff if self.was_standby => EditRule::SetAside,
            Situation::Vacant | Situation::CutOff => return EditRule::Wait,
        };
        self.was_standby = rule == EditRule::SetAside;
        rule
    }
}

#[cfg(test)]
mod tests {
    use super::EditRule::{Save, SetAside, Wait};
    use super::Situation::{Active, CutOff, Standby, Vacant};
    use super::*;

    /// Each step has its second.
    fn assert_rules(steps: &[(u64, Situation, EditRule)]) {
        let mut policy = EditPolicy::default();
        for &(second, situation, rule) in steps {
            let now = BootTime(0).after(Duration::from_secs(second));
            assert_eq!(policy.decide(now, situation, true), rule, "at {second}");
        }
    }

    #[test]
    fn role_is_vacant_only_if_a_majority_says_so() {
        assert_eq!(Situation::without_active(&[false], 3), CutOff);
        assert_eq!(Situation::without_active(&[false], 2), CutOff);
        assert_eq!(Situation::without_active(&[false, true], 3), CutOff);
        assert_eq!(Situation::without_active(&[false, false], 3), Vacant);
    }

    #[test]
    fn standby_that_is_cut_off_never_saves() {
        assert_rules(&[
            (0, Standby, SetAside),
            (1, Vacant, Wait),
            (2, CutOff, SetAside),
            (600, CutOff, SetAside),
            (601, Vacant, Wait),
            (602, Standby, SetAside),
        ]);
    }

    #[test]
    fn edits_count_once_a_majority_has_had_no_active_for_long() {
        assert_rules(&[
            (0, Standby, SetAside),
            (1, Vacant, Wait),
            (15, Vacant, Wait),
            (16, Vacant, Save),
            (17, CutOff, Wait),
            (18, Vacant, Wait),
        ]);
    }

    #[test]
    fn edits_of_a_server_that_starts_alone_or_was_active_wait() {
        assert_rules(&[
            (0, CutOff, Wait),
            (600, CutOff, Wait),
            (601, Active, Save),
            (602, CutOff, Wait),
            (900, CutOff, Wait),
        ]);
    }
}
