//! Collects values and failures per table row and turns them into figures.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use pbx_tests::measure::{Figure, Goal, median};

/// Values of some rows, from one run.
pub(super) type Values = Vec<(&'static str, f64)>;

/// The description and goal of one table row.
pub(super) struct Definition {
    pub(super) name: &'static str,
    pub(super) what: &'static str,
    pub(super) unit: &'static str,
    pub(super) goal: Goal,
}

/// All values so far, and why runs failed.
#[derive(Default)]
pub(super) struct Measured {
    values: BTreeMap<&'static str, Vec<f64>>,
    failed: BTreeMap<&'static str, Vec<String>>,
}

/// Shorthand for a `Definition`.
pub(super) const fn figure(
    name: &'static str,
    what: &'static str,
    unit: &'static str,
    goal: Goal,
) -> Definition {
    Definition {
        name,
        what,
        unit,
        goal,
    }
}

/// The items of `all` named in `only`, or all if `only` is empty. The error for an unknown name lists the valid ones.
pub(super) fn chosen<T>(
    all: &'static [T],
    only: &[String],
    name: impl Fn(&T) -> &'static str,
) -> Result<Vec<&'static T>> {
    for wanted in only {
        let names: Vec<&str> = all.iter().map(&name).collect();
        ensure!(
            names.contains(&wanted.as_str()),
            "there is no {wanted}: choose of {}",
            names.join(", ")
        );
    }
    let is_chosen = |one: &&T| only.is_empty() || only.iter().any(|wanted| *wanted == name(one));
    Ok(all.iter().filter(is_chosen).collect())
}

/// The figures in files that earlier runs wrote.
pub(super) fn earlier(files: &[PathBuf]) -> Result<Vec<Figure>> {
    let mut figures = Vec::new();
    for path in files {
        let context = || format!("read figures of {}", path.display());
        let text = fs::read_to_string(path).with_context(context)?;
        figures.extend(serde_json::from_str::<Vec<Figure>>(&text).with_context(context)?);
    }
    Ok(figures)
}

/// Merges new and earlier figures in definition order. New values replace earlier ones, unless `adds_up` says to keep both.
pub(super) fn merge_with_earlier(
    definitions: &[Definition],
    measured: &[Figure],
    earlier: &[Figure],
    adds_up: impl Fn(&str) -> bool,
) -> Vec<Figure> {
    let chosen = definitions.iter().filter_map(|of| {
        let same = |figure: &&Figure| figure.name == of.name;
        let mut found: Vec<&Figure> = measured.iter().filter(same).collect();
        if found.is_empty() || adds_up(of.name) {
            found.extend(earlier.iter().filter(same));
        }
        let values: Vec<f64> = found.iter().flat_map(|one| one.values.clone()).collect();
        let failed = found.iter().flat_map(|one| one.failed_runs.clone());
        let failed: Vec<String> = failed.collect();
        let joined = Figure::new(of.name, of.what, of.unit, of.goal, &values, &failed);
        (!found.is_empty()).then_some(joined)
    });
    chosen.collect()
}

impl Measured {
    /// Records the values of one run.
    pub(super) fn record(&mut self, values: Values) {
        for (name, value) in values {
            self.values.entry(name).or_default().push(value);
        }
    }

    /// The median of a row that has values.
    pub(super) fn median(&self, row: &str) -> Option<f64> {
        median(self.values.get(row)?).ok()
    }

    /// Records a failed run against `rows`.
    pub(super) fn record_failure(&mut self, rows: &[&'static str], why: &str) {
        for row in rows {
            self.failed.entry(row).or_default().push(why.to_owned());
        }
    }

    /// Makes `runs` runs. One that fails counts against the rows whose names begin with `prefix`.
    pub(super) fn repeat(
        &mut self,
        definitions: &[Definition],
        prefix: &str,
        runs: usize,
        mut measure: impl FnMut() -> Result<Values>,
    ) {
        let names = definitions.iter().map(|row| row.name);
        let rows: Vec<_> = names.filter(|name| name.starts_with(prefix)).collect();
        for run in 1..=runs {
            match measure() {
                Ok(values) => {
                    eprintln!("    {run}/{runs}: {values:.2?}");
                    self.record(values);
                }
                Err(error) => {
                    eprintln!("    {run}/{runs}: {prefix} {error:#}");
                    self.record_failure(&rows, &format!("{error:#}"));
                }
            }
        }
    }

    /// The figures with at least one attempted run, in definition order.
    pub(super) fn figures(&self, definitions: &[Definition]) -> Vec<Figure> {
        let tried = |of: &&Definition| {
            self.values.contains_key(of.name) || self.failed.contains_key(of.name)
        };
        let tried = definitions.iter().filter(tried);
        tried
            .map(|of| {
                let values = self.values.get(of.name).map_or(&[][..], Vec::as_slice);
                let failed = self.failed.get(of.name).map_or(&[][..], Vec::as_slice);
                Figure::new(of.name, of.what, of.unit, of.goal, values, failed)
            })
            .collect()
    }
}

#[allow(
    clippy::cast_precision_loss,
    reason = "fewer than 2^52 things are counted"
)]
pub(super) fn count(number: usize) -> f64 {
    number as f64
}
