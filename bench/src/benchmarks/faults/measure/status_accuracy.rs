//! Checks the status by comparing the reported active with the node that answered. Pure.

use pbx_tests::clock::Moment;

/// With probes every few milliseconds, a gap this long means that no node serves.
const HEARD_MS: f64 = 200.0;

/// The claimed or actual active from a moment on; `None` if no node serves.
type ActiveSince<T> = (Moment, Option<T>);

/// The longest time for which `claims` disagreed with `answers`, until `end`, in milliseconds. Both are sorted, and a
/// claim holds until the next; what was claimed before the first answer is not judged.
pub fn longest_mismatch_ms<T: Copy + PartialEq>(
    claims: &[ActiveSince<T>],
    answers: &[(Moment, T)],
    end: Moment,
) -> f64 {
    let facts = facts_of(answers, end);
    let Some((begin, _)) = facts.first().copied() else {
        return 0.0;
    };
    let mut turns: Vec<Moment> = facts.iter().chain(claims).map(|(at, _)| *at).collect();
    turns.retain(|at| *at >= begin && *at < end);
    turns.sort();
    let (mut longest, mut false_since) = (0.0_f64, None);
    for at in turns {
        if active_at(claims, at) == active_at(&facts, at) {
            false_since = None;
            continue;
        }
        let since = *false_since.get_or_insert(at);
        let until = next_change(claims, &facts, at).unwrap_or(end).min(end);
        longest = longest.max(until.ms_since(since));
    }
    longest
}

/// Derives the serving node from the answers, with one entry per change.
fn facts_of<T: Copy + PartialEq>(answers: &[(Moment, T)], end: Moment) -> Vec<ActiveSince<T>> {
    let mut facts: Vec<ActiveSince<T>> = Vec::new();
    let mut note = |at: Moment, who: Option<T>| {
        if facts.last().is_none_or(|(_, last)| *last != who) {
            facts.push((at, who));
        }
    };
    for (index, (at, who)) in answers.iter().enumerate() {
        note(*at, Some(*who));
        let next = answers.get(index + 1).map_or(end, |(next, _)| *next);
        if next.ms_since(*at) > HEARD_MS {
            note(*at, None);
        }
    }
    facts
}

fn active_at<T: Copy>(words: &[ActiveSince<T>], at: Moment) -> Option<T> {
    let known = words.partition_point(|(since, _)| *since <= at);
    let last = known.checked_sub(1).map(|last| words[last].1);
    last.flatten()
}

fn next_change<T>(
    claims: &[ActiveSince<T>],
    facts: &[ActiveSince<T>],
    at: Moment,
) -> Option<Moment> {
    let next = |words: &[ActiveSince<T>]| {
        let first = words.partition_point(|(since, _)| *since <= at);
        words.get(first).map(|(since, _)| *since)
    };
    next(claims).into_iter().chain(next(facts)).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Moment {
        Moment(1_000_000_000 + ms * 1_000_000)
    }

    /// One answer every 10 ms in each of the given intervals.
    fn answers(of: &[(u64, u64, char)]) -> Vec<(Moment, char)> {
        let each = of.iter().flat_map(|(from, to, who)| {
            let times = (*from..*to).step_by(10);
            times.map(|ms| (at(ms), *who))
        });
        each.collect()
    }

    fn mismatch(claims: &[(u64, Option<char>)], answers: &[(Moment, char)]) -> u64 {
        let claims: Vec<_> = claims.iter().map(|(ms, who)| (at(*ms), *who)).collect();
        #[allow(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "some thousand milliseconds"
        )]
        let ms = longest_mismatch_ms(&claims, answers, at(5000)).round() as u64;
        ms
    }

    #[test]
    fn a_status_that_follows_a_move_is_wrong_until_it_does() {
        let moved = answers(&[(0, 1000, 'a'), (1090, 5000, 'b')]);
        assert_eq!(mismatch(&[(0, Some('a')), (1150, Some('b'))], &moved), 60);
        assert_eq!(mismatch(&[(0, Some('a'))], &moved), 3910);
    }

    #[test]
    fn one_that_goes_on_naming_who_is_silent_is_wrong() {
        let lost = answers(&[(0, 1000, 'a'), (4000, 5000, 'b')]);
        let honest = [(0, Some('a')), (1500, None), (4020, Some('b'))];
        assert_eq!(mismatch(&honest, &lost), 510);
        // The status names a dead node, then one that does not answer yet: it is wrong throughout.
        let eager = [(0, Some('a')), (1500, Some('b'))];
        assert_eq!(mismatch(&eager, &lost), 3010);
    }

    #[test]
    fn one_that_names_nobody_while_somebody_answers_is_wrong() {
        let well = answers(&[(0, 5000, 'a')]);
        assert_eq!(mismatch(&[(0, Some('a')), (2000, None)], &well), 3000);
        assert_eq!(mismatch(&[(0, Some('a'))], &well), 0);
    }
}
