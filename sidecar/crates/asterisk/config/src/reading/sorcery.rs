//! Where sorcery.conf keeps PJSIP's objects. Pure.

use crate::reading::sources::Files;
use crate::reading::tree::{OnUnresolved, Tree};

pub(crate) const SORCERY: &str = "sorcery.conf";

/// The lines of sorcery.conf for PJSIP's modules: `object = wizard,data`.
#[derive(Debug, Default)]
pub(crate) struct Stores(Vec<(String, String)>);

impl Stores {
    /// A file that cannot be parsed has none.
    pub(crate) fn read(files: &Files) -> Self {
        Self::of(&Tree::load(files, SORCERY, OnUnresolved::Ignore).unwrap_or_default())
    }

    pub(crate) fn of(tree: &Tree) -> Self {
        let sections = tree.sections.iter();
        let sections = sections.filter(|it| !it.is_template && it.name.starts_with("res_pjsip"));
        let lines = sections.flat_map(|section| &section.variables);
        Self(
            lines
                .map(|(object, store)| (object.to_ascii_lowercase(), store.trim().to_owned()))
                .collect(),
        )
    }

    /// The stores of a kind of object, such as `realtime,ps_aors`. None means its default.
    pub(crate) fn of_object<'a>(&'a self, object: &'a str) -> impl Iterator<Item = &'a str> {
        let lines = self.0.iter().filter(move |(known, _)| known == object);
        lines.map(|(_, store)| &**store)
    }

    /// The families of extconfig.conf that have these kinds of objects.
    pub(crate) fn families<'a>(&'a self, objects: &'a [&str]) -> impl Iterator<Item = &'a str> {
        let stores = objects.iter().flat_map(|object| self.of_object(object));
        stores.filter_map(realtime_family)
    }

    /// Whether any kind of object is in this family.
    pub(crate) fn uses(&self, family: &str) -> bool {
        let mut families = self
            .0
            .iter()
            .filter_map(|(_, store)| realtime_family(store));
        families.any(|known| known.eq_ignore_ascii_case(family))
    }

    /// The names of the memory caches of these objects of `res_pjsip`.
    pub(crate) fn caches(&self, objects: &[&str]) -> Vec<String> {
        let of_object = |object: &&str| {
            let key = format!("{object}/cache");
            let store = self.of_object(&key).next()?;
            let name = store
                .split(',')
                .find_map(|option| option.strip_prefix("name="));
            Some(name.map_or_else(|| format!("res_pjsip/{object}"), str::to_owned))
        };
        objects.iter().filter_map(of_object).collect()
    }
}

pub(crate) fn realtime_family(store: &str) -> Option<&str> {
    store.strip_prefix("realtime,")?.split(',').next()
}
