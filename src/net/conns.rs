//! The connections of a worker, indexed by token.
//!
//! The *token* of a connection is its index in this table, and identifies the events of its socket.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::ops::{Index, IndexMut};

use ahash::AHasher;
use slab::Slab;

use super::conn::Conn;

/// A slab of connections. A connection keeps its token until it is closed, even while it is
/// temporarily taken out. Connections are boxed, so growing the table does not move them.
#[derive(Debug, Default)]
pub(super) struct ConnTable {
    entries: Slab<Option<Box<Conn>>>,
    tokens_by_id: HashMap<u64, usize, BuildHasherDefault<AHasher>>,
}

impl ConnTable {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn get(&self, token: usize) -> Option<&Conn> {
        self.entries.get(token)?.as_deref()
    }

    pub(super) fn get_mut(&mut self, token: usize) -> Option<&mut Conn> {
        self.entries.get_mut(token)?.as_deref_mut()
    }

    /// Returns the token of a client's connection, unless that is taken out.
    pub(super) fn find(&self, client_id: u64) -> Option<usize> {
        self.tokens_by_id.get(&client_id).copied().filter(|token| self.get(*token).is_some())
    }

    /// Returns the connections that are not taken out, in token order.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (usize, &Conn)> {
        self.entries.iter().filter_map(|(token, conn)| Some((token, conn.as_deref()?)))
    }

    /// Returns the token that the next inserted connection will get.
    pub(super) fn vacant_token(&self) -> usize {
        self.entries.vacant_key()
    }

    pub(super) fn insert(&mut self, conn: Box<Conn>) -> usize {
        self.tokens_by_id.insert(conn.client.id, self.vacant_token());
        self.entries.insert(Some(conn))
    }

    /// Removes a connection and frees its token. Returns `None` if the token is vacant or the
    /// connection is taken out.
    pub(super) fn remove(&mut self, token: usize) -> Option<Box<Conn>> {
        let id = self.get(token)?.client.id;
        self.tokens_by_id.remove(&id);
        if self.tokens_by_id.capacity() > 64 + 8 * self.tokens_by_id.len() {
            self.tokens_by_id.shrink_to_fit();
        }
        self.entries.remove(token)
    }

    /// Frees the vacant tokens at the end if most tokens are vacant.
    pub(super) fn shrink_if_sparse(&mut self) {
        if self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to_fit();
        }
    }

    /// Takes a connection out and keeps its token reserved for [`ConnTable::put_back`].
    pub(super) fn take(&mut self, token: usize) -> Option<Box<Conn>> {
        self.entries.get_mut(token)?.take()
    }

    pub(super) fn put_back(&mut self, token: usize, conn: Box<Conn>) {
        self.entries[token] = Some(conn);
    }
}

impl Index<usize> for ConnTable {
    type Output = Conn;

    #[inline]
    fn index(&self, token: usize) -> &Conn {
        self.entries[token].as_deref().expect("the connection is not taken out")
    }
}

impl IndexMut<usize> for ConnTable {
    #[inline]
    fn index_mut(&mut self, token: usize) -> &mut Conn {
        self.entries[token].as_deref_mut().expect("the connection is not taken out")
    }
}
