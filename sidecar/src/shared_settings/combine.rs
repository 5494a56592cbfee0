//! Carries an edit of one server's file over to the value in force, of which that file may show only a part. Pure.
//!
//! What the edit did not touch stays: another server's entries of a list, and its fields of a section.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

/// `in_force` with the change from `before` to `after`. `None` is a field that is not set.
pub fn combine(
    before: Option<&Value>,
    after: Option<&Value>,
    in_force: Option<&Value>,
) -> Option<Value> {
    if after == before {
        return in_force.cloned();
    }
    match in_force {
        Some(Value::Object(fields)) if in_force != before && after.is_none_or(Value::is_object) => {
            let of_after = after.and_then(Value::as_object).into_iter().flatten();
            let names: BTreeSet<_> = of_after.chain(fields).map(|(name, _)| name).collect();
            let combined = names.into_iter().filter_map(|name| {
                let [before, after] = [before, after].map(|it| it?.get(name));
                Some((name.clone(), combine(before, after, fields.get(name))?))
            });
            Some(combined.collect::<Map<_, _>>().into())
        }
        Some(Value::Array(items)) if in_force != before && after.is_none_or(Value::is_array) => {
            let [before, after] =
                [before, after].map(|it| it.and_then(Value::as_array).map_or(&[][..], |it| it));
            Some(combine_lists(before, after, items).into())
        }
        _ => replace(before, after, in_force),
    }
}

/// The same for a value that has no parts. Removing one that another server has replaced since changes nothing.
pub fn replace(
    before: Option<&Value>,
    after: Option<&Value>,
    in_force: Option<&Value>,
) -> Option<Value> {
    after.or(in_force.filter(|_| in_force != before)).cloned()
}

fn combine_lists(before: &[Value], after: &[Value], in_force: &[Value]) -> Vec<Value> {
    // Hooks and sensors are known by their names.
    let is_same = |one: &Value, other: &Value| {
        one.get("name").unwrap_or(one) == other.get("name").unwrap_or(other)
    };
    let mut items = in_force.to_vec();
    items.retain(|item| !before.contains(item) || after.iter().any(|it| is_same(it, item)));
    for new in after.iter().filter(|it| !before.contains(it)) {
        match items.iter_mut().find(|it| is_same(it, new)) {
            Some(item) => item.clone_from(new),
            None => items.push(new.clone()),
        }
    }
    items
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_edit_changes_only_what_it_has_touched() {
        let hook = |name, url| json!({"name": name, "url": url});
        // Before, after, in force, and the result.
        let cases = json!([
            [null, ["two"], ["one"], ["one", "two"]],
            [["two"], null, ["one", "two"], ["one"]],
            [["one", "two"], ["two", "one"], ["one", "two"], ["two", "one"]],
            [["old"], ["old", "new"], [], ["new"]],
            [[hook("a", 1)], [hook("a", 2)], [hook("a", 3), hook("b", 1)], [hook("a", 2), hook("b", 1)]],
            [[hook("a", 1)], [], [hook("a", 3)], [hook("a", 3)]],
            [null, {"strategy": "Drain"}, {"schedule": "@daily"}, {"schedule": "@daily", "strategy": "Drain"}],
            [{"a": 1, "b": 1}, {"a": 2, "b": 1}, {"a": 1}, {"a": 2}],
            [{"list": [1]}, null, {"list": [1, 2]}, {"list": [2]}],
            [null, 365, 30, 365],
            [30, null, 365, 365],
            [30, null, 30, null],
        ]);
        for case in cases.as_array().unwrap() {
            let [before, after, in_force, result] =
                [0, 1, 2, 3].map(|at| Some(&case[at]).filter(|it| !it.is_null()));
            assert_eq!(combine(before, after, in_force).as_ref(), result, "{case}");
        }
    }
}
