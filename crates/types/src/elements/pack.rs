//! The elements of a small hash or set with expiry times, in one listpack.
//!
//! ```text
//! name │ value, in a hash │ expiry time, or an empty string
//! ```
//!
//! A time is a string of one to eight bytes: the milliseconds since [`EPOCH_MS`], modulo 2^64 and
//! in little-endian order. Its entry usually takes 7 bytes, where an integer would take 10.
//!
//! The earliest expiry time is O(1). All other operations are linear searches.
//!
//! # Invariants
//! - Names are unique.
//! - The elements are sorted by expiry time and then by name, so their order depends only on the
//!   contents. Those without an expiry time come last.

use rand::{Rng, RngCore};
use smallvec::SmallVec;
use tsubame_base::sys::defrag::Defrag;

use super::{Item, SetOutcome, Ttl, is_live};
use crate::listpack::{self, Builder, Listpack, Value};

/// November 2023 in Unix milliseconds. The times of the following 34 years need five bytes.
const EPOCH_MS: u64 = 1_700_000_000_000;

const EMPTY: Value<'static> = Value::Str(&[]);

#[derive(Debug, Clone)]
pub struct ExpiryPack<const HAS_VALUES: bool>(Listpack);

impl<const HAS_VALUES: bool> ExpiryPack<HAS_VALUES> {
    /// The number of listpack entries of an element.
    const STRIDE: usize = if HAS_VALUES { 3 } else { 2 };

    /// Returns the number of elements, including expired ones.
    pub fn len(&self) -> usize {
        self.0.len() / Self::STRIDE
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn as_listpack(&self) -> &Listpack {
        &self.0
    }

    pub fn min_expiry_ms(&self) -> Option<u64> {
        self.iter().next()?.2
    }

    /// Returns the number of elements that have expired at `now_ms`.
    pub fn expired_len(&self, now_ms: u64) -> usize {
        self.iter().take_while(|(.., expiry)| !is_live(*expiry, now_ms)).count()
    }

    /// Returns the element with this name, even if it has expired.
    pub fn get(&self, name: &[u8]) -> Option<Item<'_>> {
        self.find(name).map(|at| self.item_at(at))
    }

    /// Returns all elements, including expired ones.
    pub fn iter(&self) -> PackIter<'_, HAS_VALUES> {
        PackIter(self.0.iter())
    }

    /// Returns a uniformly random unexpired element.
    pub fn random<R: RngCore + ?Sized>(&self, now_ms: u64, rng: &mut R) -> Option<Item<'_>> {
        let live = Some(self.expired_len(now_ms)..self.len()).filter(|live| !live.is_empty())?;
        Some(self.item_at(self.0.seek((rng.random_range(live) * Self::STRIDE) as isize)?))
    }

    /// Sets the value of an element and applies `ttl`. Creates the element if it does not exist.
    pub fn set(&mut self, name: &[u8], value: &[u8], ttl: Ttl, now_ms: u64) -> SetOutcome {
        let found = self.find(name);
        let old = found.map(|at| self.item_at(at).2);
        let (expiry, outcome) = ttl.apply(old, now_ms);
        self.put(found, (Value::Str(name), Value::Str(value), expiry));
        outcome
    }

    /// Sets or clears the expiry time of an unexpired element. Returns the previous expiry time, or
    /// `None` if there is no such element.
    pub fn set_expiry(&mut self, name: &[u8], at: Option<u64>, now_ms: u64) -> Option<Option<u64>> {
        let found = self.find(name)?;
        let (_, value, old) = Some(self.item_at(found)).filter(|it| is_live(it.2, now_ms))?;
        let value = SmallVec::<[u8; 64]>::from_slice(value.bytes(&mut itoa::Buffer::new()));
        self.put(Some(found), (Value::Str(name), Value::Str(&value), at));
        Some(old)
    }

    /// Removes an element unless it has expired at `now_ms`. Returns `true` if it did.
    pub fn remove(&mut self, name: &[u8], now_ms: u64) -> bool {
        let found = self.find(name).filter(|at| is_live(self.item_at(*at).2, now_ms));
        found.is_some_and(|at| self.0.remove_at(at, Self::STRIDE) > 0)
    }

    /// Removes up to `limit` elements that have expired at `now_ms`, after passing them to `visit`.
    pub fn remove_expired(&mut self, now_ms: u64, limit: usize, visit: impl FnMut(Item<'_>)) {
        let count = self.expired_len(now_ms).min(limit);
        self.iter().take(count).for_each(visit);
        self.0.remove_range(0, count * Self::STRIDE);
    }

    pub fn defragment(&mut self, defrag: &mut Defrag) {
        self.0.defragment(defrag);
    }

    fn find(&self, name: &[u8]) -> Option<usize> {
        self.0.find(name, Self::STRIDE - 1)
    }

    fn item_at(&self, position: usize) -> Item<'_> {
        PackIter::<HAS_VALUES>(self.0.iter_from(position)).next().expect("an element starts here")
    }

    /// Stores an element. `old` is the position of the one that it replaces.
    fn put(&mut self, old: Option<usize>, item: Item<'_>) {
        let (time, order) = (encode_time(item.2), sort_key(canonical(item)));
        let entries = Self::entries(item, &time);
        let entries = &entries[..Self::STRIDE];
        if let Some(at) = old {
            let mut before = PackIter::<HAS_VALUES>(self.0.iter_until(at));
            let mut after = PackIter::<HAS_VALUES>(self.0.iter_from(at));
            if before.next_back().is_none_or(|it| sort_key(it) < order)
                && after.nth(1).is_none_or(|it| order < sort_key(it))
            {
                return self.0.splice_values(at, Self::STRIDE, entries);
            }
            self.0.remove_at(at, Self::STRIDE);
        }
        // A new expiry time is usually the latest one, so the search starts at the end. It proceeds
        // from both ends, because most elements may have no expiry time.
        let (mut rest, mut at) = (self.iter(), self.0.end());
        while rest.next_back().is_some_and(|it| order < sort_key(it)) {
            at = rest.0.back_offset();
            let front = rest.0.front_offset();
            if item.2.is_some() && rest.next().is_some_and(|it| order < sort_key(it)) {
                at = front;
                break;
            }
        }
        self.0.splice_values(at, 0, entries);
    }

    /// The first [`Self::STRIDE`] values are the entries of the element.
    fn entries<'a>((name, value, _): Item<'a>, time: &'a [u8]) -> [Value<'a>; 3] {
        [name, if HAS_VALUES { value } else { Value::Str(time) }, Value::Str(time)]
    }
}

/// The names must be unique.
impl<'a, const HAS_VALUES: bool> FromIterator<Item<'a>> for ExpiryPack<HAS_VALUES> {
    fn from_iter<I: IntoIterator<Item = Item<'a>>>(items: I) -> Self {
        let (mut items, mut pack) =
            (Vec::from_iter(items.into_iter().map(canonical)), Builder::new());
        items.sort_unstable_by_key(|item| sort_key(*item));
        for item in items {
            let time = encode_time(item.2);
            Self::entries(item, &time)[..Self::STRIDE].iter().for_each(|it| pack.push_value(*it));
        }
        Self(pack.finish())
    }
}

/// Returns the element with the name that a listpack would return.
fn canonical((name, value, expiry): Item<'_>) -> Item<'_> {
    (name.canonical(), value, expiry)
}

/// Integers precede other names, so a comparison does not format them. The name must be
/// [`canonical`].
#[inline]
fn sort_key((name, _, expiry): Item<'_>) -> (bool, Option<u64>, Result<i64, &[u8]>) {
    let name = match name {
        Value::Int(int) => Ok(int),
        Value::Str(bytes) => Err(bytes),
    };
    (expiry.is_none(), expiry, name)
}

/// An iterator over the elements of an [`ExpiryPack`].
pub struct PackIter<'a, const HAS_VALUES: bool>(listpack::Iter<'a>);

impl<'a, const HAS_VALUES: bool> Iterator for PackIter<'a, HAS_VALUES> {
    type Item = Item<'a>;

    fn next(&mut self) -> Option<Item<'a>> {
        let name = self.0.next()?;
        let value = if HAS_VALUES { self.0.next()? } else { EMPTY };
        Some((name, value, decode_time(self.0.next()?)))
    }
}

impl<'a, const HAS_VALUES: bool> DoubleEndedIterator for PackIter<'a, HAS_VALUES> {
    #[inline]
    fn next_back(&mut self) -> Option<Item<'a>> {
        let expiry = decode_time(self.0.next_back()?);
        let value = if HAS_VALUES { self.0.next_back()? } else { EMPTY };
        Some((self.0.next_back()?, value, expiry))
    }
}

fn encode_time(expiry: Option<u64>) -> SmallVec<[u8; 8]> {
    let Some(offset) = expiry.map(|at| at.wrapping_sub(EPOCH_MS)) else { return SmallVec::new() };
    SmallVec::from_buf_and_len(offset.to_le_bytes(), (offset | 1).ilog2() as usize / 8 + 1)
}

/// A listpack stores the bytes as an integer if they happen to be digits.
#[inline]
fn decode_time(entry: Value<'_>) -> Option<u64> {
    if matches!(entry, Value::Str([])) {
        return None;
    }
    let digits = &mut itoa::Buffer::new();
    let bytes = entry.bytes(digits).iter().rev().map(|byte| u64::from(*byte));
    bytes.reduce(|high, low| high << 8 | low).map(|offset| offset.wrapping_add(EPOCH_MS))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_time_is_kept(bits: u64, shift in 0..64u32, digits in "-?[0-9]{1,7}") {
            let digits = digits.bytes().rev().fold(0, |high, low| high << 8 | u64::from(low));
            for at in [bits, EPOCH_MS.wrapping_add(bits >> shift), EPOCH_MS + digits] {
                let pack = ExpiryPack::<false>::from_iter([(EMPTY, EMPTY, Some(at))]);
                prop_assert_eq!(pack.min_expiry_ms(), Some(at));
            }
        }
    }
}
