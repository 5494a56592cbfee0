//! Detects from response timestamps whether two nodes served at the same time. No I/O.

use std::collections::BTreeMap;

use crate::clock::Moment;

/// Two nodes overlap when one's response lies between two of the other's, both closer than this. Longer than any probe interval,
/// and shorter than the time between two consecutive moves.
const OVERLAP_WINDOW_MS: f64 = 50.0;

/// How many answers of one node lie between two of another.
pub fn interleaved_answers<T: Ord + Copy>(answers: impl IntoIterator<Item = (Moment, T)>) -> usize {
    overlaps(answers).len()
}

/// When those answers came.
pub fn overlaps<T: Ord + Copy>(answers: impl IntoIterator<Item = (Moment, T)>) -> Vec<Moment> {
    let mut of_each: BTreeMap<T, Vec<Moment>> = BTreeMap::new();
    for (at, node) in answers {
        of_each.entry(node).or_default().push(at);
    }
    for times in of_each.values_mut() {
        times.sort();
    }
    let is_beside_another = |node: &T, at: Moment| {
        let others = of_each.iter().filter(|(other, _)| *other != node);
        others.into_iter().any(|(_, times)| is_between(at, times))
    };
    let each = of_each
        .iter()
        .flat_map(|(node, times)| times.iter().map(move |at| (node, *at)));
    each.filter(|(node, at)| is_beside_another(node, *at))
        .map(|(_, at)| at)
        .collect()
}

fn is_between(at: Moment, others: &[Moment]) -> bool {
    let next = others.partition_point(|other| *other <= at);
    let before = next.checked_sub(1).map(|at| others[at]);
    let is_near = |other: Option<Moment>| {
        other.is_some_and(|other| other.ms_since(at).abs() < OVERLAP_WINDOW_MS)
    };
    is_near(before) && is_near(others.get(next).copied())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn by_two(answers: &[(u64, char)]) -> usize {
        let at = |ms: u64| Moment(1_000_000_000 + ms * 1_000_000);
        interleaved_answers(answers.iter().map(|(ms, node)| (at(*ms), *node)))
    }

    #[test]
    fn a_move_there_and_back_is_no_answer_by_two() {
        assert_eq!(
            by_two(&[
                (0, 'a'),
                (2, 'a'),
                (40, 'b'),
                (42, 'b'),
                (900, 'b'),
                (990, 'a')
            ]),
            0
        );
    }

    #[test]
    fn an_answer_between_two_of_another_is_counted() {
        assert_eq!(by_two(&[(0, 'b'), (2, 'a'), (4, 'b'), (6, 'b')]), 1);
        assert_eq!(by_two(&[(0, 'b'), (1, 'a'), (2, 'b'), (3, 'a')]), 2);
    }
}
