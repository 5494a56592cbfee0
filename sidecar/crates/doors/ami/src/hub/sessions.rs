//! All clients, indexed by slot. Free slots are reused.

use super::session::{Session, SessionId};

#[derive(Debug, Default)]
pub(super) struct Sessions {
    slots: Vec<Option<Session>>,
    free: Vec<u32>,
    generation: u32,
    count: usize,
}

impl Sessions {
    pub(super) fn insert(&mut self, make: impl FnOnce(SessionId) -> Session) -> SessionId {
        self.generation = self.generation.wrapping_add(1);
        self.count += 1;
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            (self.slots.len() - 1) as u32
        });
        let id = SessionId {
            slot,
            generation: self.generation,
        };
        self.slots[slot as usize] = Some(make(id));
        id
    }

    pub(super) fn remove(&mut self, id: SessionId) {
        if self.get(id).is_some() {
            self.slots[id.slot as usize] = None;
            self.free.push(id.slot);
            self.count -= 1;
        }
    }

    pub(super) fn get(&self, id: SessionId) -> Option<&Session> {
        let session = self.slots.get(id.slot as usize)?.as_ref();
        session.filter(|session| session.id == id)
    }

    pub(super) fn get_mut(&mut self, id: SessionId) -> Option<&mut Session> {
        let session = self.slots.get_mut(id.slot as usize)?.as_mut();
        session.filter(|session| session.id == id)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Session> {
        self.slots.iter_mut().flatten()
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }
}
