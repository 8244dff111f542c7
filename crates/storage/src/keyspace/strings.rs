//! Keyspace operations on string values.

use std::iter;
use std::ops::Range;

use tsubame_base::shared_bytes::{LONG_BYTES, SharedBytes};
use tsubame_types::hash::Ttl;

use super::view::Keyspace;
use crate::key::Key;
use crate::object::entry::{EMBEDDED_BYTES_MAX, Entry, KeyRef, ValueRef};
use crate::object::obj::{Obj, ObjType, WrongType};
use crate::object::str_ref::StrRef;

#[inline]
fn new_expiry(ttl: Ttl, old_expiry: Option<u64>) -> Option<u64> {
    match ttl {
        Ttl::Clear => None,
        Ttl::Keep => old_expiry,
        Ttl::At(at) => Some(at),
    }
}

impl Keyspace<'_> {
    /// Looks up a string for reading.
    #[inline]
    pub fn read_string(&mut self, key: &Key<'_>) -> Result<Option<StrRef<'_>>, WrongType> {
        self.read_entry(key).map(KeyRef::string).transpose()
    }

    /// Looks up a string before a write, without counting a hit, a miss or an access.
    pub fn peek_string(&mut self, key: &Key<'_>) -> Result<Option<StrRef<'_>>, WrongType> {
        self.peek(key).map(KeyRef::string).transpose()
    }

    /// Like [`Keyspace::peek_string`], but counts as an access, even if the type is wrong.
    pub fn touch_string(&mut self, key: &Key<'_>) -> Result<Option<StrRef<'_>>, WrongType> {
        self.touch(key).map(KeyRef::string).transpose()
    }

    /// Sets a key to a string, replacing a value of any type.
    #[inline]
    pub fn set_string(&mut self, key: &Key<'_>, value: &[u8], ttl: Ttl) {
        if let Some(shared) = self.request.and_then(|request| request.try_share(value)) {
            return self.set_shared(key, shared, ttl);
        }
        let is_text = self.is_script;
        let new_entry = |old_expiry| match is_text {
            true => Entry::text(key.bytes, value, new_expiry(ttl, old_expiry)),
            false => Entry::string(key.bytes, value, new_expiry(ttl, old_expiry)),
        };
        let modify = |entry: &mut Entry| {
            let is_string = matches!(entry.kind(), ObjType::String);
            match (is_string, is_text) {
                (true, true) => entry.set_text(value),
                (true, false) => entry.set_string(value),
                (false, _) => {}
            }
            (is_string, entry.expires_at_ms())
        };
        match self.modify_entry(key, modify) {
            None => {
                let mut entry = new_entry(None);
                if self.effects.overflow.is_some_and(|it| it.compression_budget > 0) {
                    self.compress_new_string(&mut entry, value);
                }
                self.insert_entry(key, entry);
            }
            Some((true, expiry)) => self.replaced_in_place(key, expiry, ttl),
            Some((false, expiry)) => self.without_touch(|ks| ks.put_entry(key, new_entry(expiry))),
        }
    }

    /// Stores a string that shares the buffer of its request.
    #[cold]
    fn set_shared(&mut self, key: &Key<'_>, value: SharedBytes, ttl: Ttl) {
        let mut obj = Some(Obj::shared(value));
        let found = self.modify_entry(key, |entry| {
            let is_string = matches!(entry.kind(), ObjType::String);
            if let Some(obj) = obj.take_if(|_| is_string) {
                entry.set_obj(obj);
            }
            entry.expires_at_ms()
        });
        let new_entry = |obj| Entry::object(key.bytes, obj, new_expiry(ttl, found.flatten()));
        match (found, obj) {
            (None, Some(obj)) => self.insert_entry(key, new_entry(obj)),
            (Some(_), Some(obj)) => self.without_touch(|ks| ks.put_entry(key, new_entry(obj))),
            (expiry, None) => self.replaced_in_place(key, expiry.flatten(), ttl),
        }
    }

    /// Completes the replacement of a string.
    #[inline]
    fn replaced_in_place(&mut self, key: &Key<'_>, old_expiry: Option<u64>, ttl: Ttl) {
        if matches!((ttl, old_expiry), (Ttl::At(_), _) | (Ttl::Clear, Some(_))) {
            self.set_expiry(key, new_expiry(ttl, old_expiry));
        }
        self.notify_overwritten(key, ObjType::String);
    }

    /// Sets a key to computed bytes, replacing a value of any type. They are never encoded as an
    /// integer, and `OBJECT ENCODING` reports `raw`.
    pub fn set_raw(&mut self, key: &Key<'_>, value: Vec<u8>) {
        let mut entry = if value.len() < EMBEDDED_BYTES_MAX {
            Entry::text(key.bytes, &value, None)
        } else {
            Entry::object(key.bytes, Obj::text(value), None)
        };
        entry.set_raw_encoded();
        self.put_entry(key, entry);
    }

    /// Writes `patch` at offset `at` of a string that must exist, extending it if necessary. Does
    /// not count as an access.
    pub fn write_string_at(&mut self, key: &Key<'_>, at: usize, patch: &[u8]) {
        self.modify_ranges(key, iter::once(at..at + patch.len()), |entry| {
            entry.write_at(at, patch)
        });
    }

    /// Passes a string to `modify`, which may write only within `ranges`. The key is created and
    /// padded with zeros as needed. Returns the result of `modify` and whether the string was
    /// created or extended.
    pub fn modify_string<R>(
        &mut self,
        key: &Key<'_>,
        ranges: impl Iterator<Item = Range<usize>> + Clone,
        modify: impl FnOnce(&mut [u8]) -> R,
    ) -> Result<(R, bool), WrongType> {
        let len = ranges.clone().map(|range| range.end).max().unwrap_or(0);
        let old_len = self.touch_string(key)?.map(StrRef::len);
        if old_len.is_none() {
            // Allocate a long string zeroed, so that the kernel supplies its pages lazily.
            let zeros = if len < LONG_BYTES { Vec::new() } else { vec![0; len] };
            self.set_raw(key, zeros);
        }
        let result =
            self.modify_ranges(key, ranges.clone(), |entry| entry.modify_bytes(ranges, modify));
        Ok((result, old_len.is_none_or(|old_len| old_len < len)))
    }

    /// Sets a key to the integer that `next` computes from the current value (`None` if the key
    /// does not exist). Keeps the expiry time and needs only one lookup. Used by `INCR` and similar
    /// commands.
    #[inline]
    pub fn update_int<E>(
        &mut self,
        key: &Key<'_>,
        next: impl Fn(Option<ValueRef<'_>>) -> Result<i64, E>,
    ) -> Result<i64, E> {
        let updated = self.modify_entry(key, |entry| {
            let value = next(Some(entry.expanded().value()))?;
            entry.set_int(value);
            Ok(value)
        });
        if let Some(updated) = updated {
            return updated;
        }
        let value = next(None)?;
        self.insert_entry(key, Entry::int(key.bytes, value, None));
        Ok(value)
    }

    /// Sets a key to an integer, keeping its expiry.
    #[inline]
    pub fn set_int(&mut self, key: &Key<'_>, value: i64) {
        if self.modify_entry(key, |entry| entry.set_int(value)).is_none() {
            self.insert_entry(key, Entry::int(key.bytes, value, None));
        }
    }
}
