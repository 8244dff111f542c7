//! String values in the keyspace.

use std::iter;
use std::ops::Range;

use super::entry::{EMBEDDED_BYTES_MAX, Entry, KeyRef, ValueRef};
use super::key::Key;
use super::obj::{Obj, ObjType, WrongType};
use super::str_ref::StrRef;
use super::view::Keyspace;
use crate::types::LONG_BYTES;

impl Keyspace<'_> {
    /// A string value, to be read.
    #[inline]
    pub fn read_string(&mut self, key: &Key<'_>) -> Result<Option<StrRef<'_>>, WrongType> {
        self.read_entry(key).map(KeyRef::string).transpose()
    }

    /// A string value, looked at on the way to changing it: neither hit nor miss.
    pub fn peek_string(&mut self, key: &Key<'_>) -> Result<Option<StrRef<'_>>, WrongType> {
        self.peek(key).map(KeyRef::string).transpose()
    }

    /// As [`Keyspace::peek_string`], but counts as an access, even if the type is wrong.
    pub fn touch_string(&mut self, key: &Key<'_>) -> Result<Option<StrRef<'_>>, WrongType> {
        self.touch(key).map(KeyRef::string).transpose()
    }

    /// Sets a key to a string, whatever it held. The expiry goes unless `keep_ttl`.
    #[inline]
    pub fn set_string(&mut self, key: &Key<'_>, value: &[u8], keep_ttl: bool) {
        if value.len() >= LONG_BYTES {
            return self.set_long(key, value, keep_ttl);
        }
        let is_text = self.is_script;
        let fresh = |deadline| match is_text {
            true => Entry::text(key.bytes, value, deadline),
            false => Entry::string(key.bytes, value, deadline),
        };
        let change = |entry: &mut Entry| {
            let is_string = entry.kind() == ObjType::String;
            match (is_string, is_text) {
                (true, true) => entry.set_text(value),
                (true, false) => entry.set_string(value),
                (false, _) => {}
            }
            (is_string, entry.deadline())
        };
        match self.change_entry(key, change) {
            None => self.insert_entry(key, fresh(None)),
            Some((true, Some(_))) if !keep_ttl => self.set_deadline(key, None),
            Some((true, _)) => {}
            Some((false, deadline)) => {
                let deadline = deadline.filter(|_| keep_ttl);
                self.untouched(|ks| ks.put_entry(key, fresh(deadline)));
            }
        }
    }

    /// As [`Keyspace::set_string`]: a value that is most of its request keeps that, and is not copied.
    #[cold]
    fn set_long(&mut self, key: &Key<'_>, value: &[u8], keep_ttl: bool) {
        let obj = match self.request.and_then(|request| request.part(value)) {
            Some(shared) => Obj::Long(Box::new(shared)),
            None => Obj::text(value.to_vec()),
        };
        let mut obj = Some(obj);
        let found = self.change_entry(key, |entry| {
            let is_string = entry.kind() == ObjType::String;
            if let Some(obj) = obj.take_if(|_| is_string) {
                entry.set_obj(obj);
            }
            entry.deadline()
        });
        match (found, obj) {
            (None, Some(obj)) => self.insert_entry(key, Entry::object(key.bytes, obj, None)),
            (Some(deadline), Some(obj)) => {
                let deadline = deadline.filter(|_| keep_ttl);
                self.untouched(|ks| ks.put_entry(key, Entry::object(key.bytes, obj, deadline)));
            }
            (Some(Some(_)), None) if !keep_ttl => self.set_deadline(key, None),
            _ => {}
        }
    }

    /// Sets a key to bytes that were computed, whatever it held. They are text even where they look like a
    /// number, and `raw` to OBJECT ENCODING.
    pub fn set_raw(&mut self, key: &Key<'_>, value: Vec<u8>) {
        let mut entry = if value.len() < EMBEDDED_BYTES_MAX {
            Entry::text(key.bytes, &value, None)
        } else {
            Entry::object(key.bytes, Obj::text(value), None)
        };
        entry.set_touched();
        self.put_entry(key, entry);
    }

    /// Writes over a string that was just seen to be there, or behind its end. Not an access.
    pub fn write_string_at(&mut self, key: &Key<'_>, at: usize, patch: &[u8]) {
        self.change_parts(key, iter::once(at..at + patch.len()), |entry| entry.write_at(at, patch));
    }

    /// Hands a string to `change`, which writes to no other bytes than `parts`; those that are missing are zero, and a
    /// missing key is made. Also answers whether the string has become longer.
    pub fn change_string<R>(
        &mut self,
        key: &Key<'_>,
        parts: impl Iterator<Item = Range<usize>> + Clone,
        change: impl FnOnce(&mut [u8]) -> R,
    ) -> Result<(R, bool), WrongType> {
        let len = parts.clone().map(|part| part.end).max().unwrap_or(0);
        let old_len = self.touch_string(key)?.map(StrRef::len);
        if old_len.is_none() {
            // A long one gets pages that are zero as they come.
            let zeros = if len < LONG_BYTES { Vec::new() } else { vec![0; len] };
            self.set_raw(key, zeros);
        }
        let result = self.change_parts(key, parts, |entry| entry.change_bytes(len, change));
        Ok((result, old_len.is_none_or(|old_len| old_len < len)))
    }

    /// Sets a key to the integer that `next` makes of its value, `None` if it has none, and keeps its expiry: INCR
    /// and its kin. Looks the key up once.
    #[inline]
    pub fn update_int<E>(
        &mut self,
        key: &Key<'_>,
        next: impl Fn(Option<ValueRef<'_>>) -> Result<i64, E>,
    ) -> Result<i64, E> {
        let updated = self.change_entry(key, |entry| {
            let value = next(Some(entry.value()))?;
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
        if self.change_entry(key, |entry| entry.set_int(value)).is_none() {
            self.insert_entry(key, Entry::int(key.bytes, value, None));
        }
    }
}
