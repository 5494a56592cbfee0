//! The troubles that a scenario has begun, to be healed together. Unlike chaos, it tries each healing once.

use std::cell::RefCell;

use anyhow::Result;

use crate::site::{Heal, Site};

/// Troubles of one site, which last until [`heal`](Self::heal).
pub struct Ongoing<'a> {
    site: &'a dyn Site,
    heals: RefCell<Vec<Heal<'a>>>,
}

impl<'a> Ongoing<'a> {
    /// None yet.
    pub fn at(site: &'a dyn Site) -> Self {
        Self {
            site,
            heals: RefCell::default(),
        }
    }

    /// [Begins](super::begin) one more.
    pub fn begin(&self, name: &str, node: usize) -> Result<()> {
        super::begin(name, self.site, node).map(|heal| self.on_heal(heal))
    }

    /// Adds a step to the healing.
    pub fn on_heal(&self, step: impl FnMut() -> Result<()> + Send + 'a) {
        self.heals.borrow_mut().push(Box::new(step));
    }

    /// Heals them in the order of their beginning, also after an error, and forgets them.
    pub fn heal(&self) -> Result<()> {
        let heals = self.heals.take().into_iter();
        let results: Vec<_> = heals.map(|mut heal| heal()).collect();
        results.into_iter().collect()
    }
}
