//! The connections of a worker, indexed by slot.
//!
//! In `net`, a *slot* is an index into this table and the token of the socket. It is unrelated to
//! cluster hash slots.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::ops::{Index, IndexMut};

use ahash::AHasher;
use slab::Slab;

use super::conn::Conn;

/// A slab of connections. A connection keeps its slot until it is closed, even while it is
/// temporarily taken out. Connections are boxed, so growing the table does not move them.
#[derive(Debug, Default)]
pub(super) struct ConnTable {
    slots: Slab<Option<Box<Conn>>>,
    slots_by_id: HashMap<u64, usize, BuildHasherDefault<AHasher>>,
}

impl ConnTable {
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn get(&self, slot: usize) -> Option<&Conn> {
        self.slots.get(slot)?.as_deref()
    }

    pub(super) fn get_mut(&mut self, slot: usize) -> Option<&mut Conn> {
        self.slots.get_mut(slot)?.as_deref_mut()
    }

    /// Returns the slot of a client's connection, unless that is taken out.
    pub(super) fn find(&self, client_id: u64) -> Option<usize> {
        self.slots_by_id.get(&client_id).copied().filter(|slot| self.get(*slot).is_some())
    }

    /// Returns the connections that are not taken out, in slot order.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (usize, &Conn)> {
        self.slots.iter().filter_map(|(slot, conn)| Some((slot, conn.as_deref()?)))
    }

    /// Returns the slot that the next inserted connection will get.
    pub(super) fn vacant_slot(&self) -> usize {
        self.slots.vacant_key()
    }

    pub(super) fn insert(&mut self, conn: Box<Conn>) -> usize {
        self.slots_by_id.insert(conn.client.id, self.vacant_slot());
        self.slots.insert(Some(conn))
    }

    /// Removes a connection and frees its slot. Returns `None` if the slot is vacant or the
    /// connection is taken out.
    pub(super) fn remove(&mut self, slot: usize) -> Option<Box<Conn>> {
        let id = self.get(slot)?.client.id;
        self.slots_by_id.remove(&id);
        if self.slots_by_id.capacity() > 64 + 8 * self.slots_by_id.len() {
            self.slots_by_id.shrink_to_fit();
        }
        self.slots.remove(slot)
    }

    /// Frees the vacant slots at the end if most slots are vacant.
    pub(super) fn shrink_if_sparse(&mut self) {
        if self.slots.len() < self.slots.capacity() / 4 {
            self.slots.shrink_to_fit();
        }
    }

    /// Takes a connection out and keeps its slot reserved for [`ConnTable::put_back`].
    pub(super) fn take(&mut self, slot: usize) -> Option<Box<Conn>> {
        self.slots.get_mut(slot)?.take()
    }

    pub(super) fn put_back(&mut self, slot: usize, conn: Box<Conn>) {
        self.slots[slot] = Some(conn);
    }
}

impl Index<usize> for ConnTable {
    type Output = Conn;

    #[inline]
    fn index(&self, slot: usize) -> &Conn {
        self.slots[slot].as_deref().expect("the connection is not taken out")
    }
}

impl IndexMut<usize> for ConnTable {
    #[inline]
    fn index_mut(&mut self, slot: usize) -> &mut Conn {
        self.slots[slot].as_deref_mut().expect("the connection is not taken out")
    }
}
