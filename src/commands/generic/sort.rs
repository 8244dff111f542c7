//! SORT and SORT_RO.
//!
//! Texts are compared byte by byte: up to their first NUL, as the peers' C locale does it, or as a whole
//! where the result is stored, so that it is the same everywhere.
//!
//! What `BY` and `GET` look at is found out on the way: see [`Cx::reach`].

use std::cmp::Ordering;
use std::ops::Range;

use smallvec::SmallVec;

use super::pattern_slot;
use crate::commands::access::may_read_all_keys;
use crate::commands::list::{bulk_value, node_limit};
use crate::commands::weight::{MADE, weigh};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags,
    KeyPosition, KeyPositions, KeySpec, Run, int_arg,
};
use crate::keyspace::{Keyspace, NotifyClass, Obj, StrRef};
use crate::protocol::Args;
use crate::types::double::parse_double;
use crate::types::hash::Hash;
use crate::types::list::{End, List};
use crate::types::listpack::Value;
use crate::types::zset::order_key;

const COMPLEXITY: &str = "O(N+M*log(M)) where N is the number of elements in the list or set to sort, and M the number of returned elements. When the elements are not sorted, complexity is O(N).";

const SORTED: KeySpec = KeySpec::at(1).read_only();
const LOOKED_AT: KeySpec =
    KeySpec::unknown().read_only().note("What `BY` and `GET` look at depends on the elements.");

const KEY: Arg = Arg::key("key");
const BY: Arg = Arg::pattern("by-pattern").display("pattern").key_spec(1).token("BY").optional();
const LIMIT: Arg =
    Arg::block("limit", &[Arg::integer("offset"), Arg::integer("count")]).token("LIMIT").optional();
const GET: Arg = Arg::pattern("get-pattern")
    .display("pattern")
    .key_spec(1)
    .token("GET")
    .optional()
    .multiple()
    .multiple_token();
const ORDER: Arg =
    Arg::one_of("order", &[Arg::word("asc", "ASC"), Arg::word("desc", "DESC")]).optional();
const SORTING: Arg = Arg::word("sorting", "ALPHA").optional();

static SORT: CommandSpec = CommandSpec {
    name: "sort",
    summary: "Sorts the elements of a list, a set or a sorted set, and may store them.",
    since: "1.0.0",
    complexity: COMPLEXITY,
    group: Group::Generic,
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.or(Flags::DENYOOM),
    acl: Acl::SET.or(Acl::SORTEDSET).or(Acl::LIST).or(Acl::DANGEROUS),
    keys: &[
        SORTED,
        LOOKED_AT,
        KeySpec::unknown()
            .with(KeyFlags::OW.or(KeyFlags::UPDATE))
            .note("`STORE` may stand anywhere among the options."),
    ],
    find_keys: Some(find_keys),
    args: &[
        KEY,
        BY,
        LIMIT,
        GET,
        ORDER,
        SORTING,
        Arg::key("destination").key_spec(2).token("STORE").optional(),
    ],
    run: Run::Reaching(sort),
    ..CommandSpec::DEFAULT
};

static SORT_RO: CommandSpec = CommandSpec {
    name: "sort_ro",
    summary: "Answers the sorted elements of a list, a set or a sorted set.",
    since: "7.0.0",
    complexity: COMPLEXITY,
    group: Group::Generic,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY,
    acl: Acl::SET.or(Acl::SORTEDSET).or(Acl::LIST).or(Acl::DANGEROUS),
    keys: &[SORTED, LOOKED_AT],
    args: &[KEY, BY, LIMIT, GET, ORDER, SORTING],
    run: Run::Reaching(sort),
    ..CommandSpec::DEFAULT
};

/// The key to sort, and the one behind the last `STORE` that is no other option's argument.
fn find_keys(args: &Args<'_>) -> Option<KeyPositions> {
    let (mut index, mut stored) = (2, None);
    while index < args.len() {
        if args.is(index, "limit") {
            index += 2;
        } else if args.is(index, "by") || args.is(index, "get") {
            index += 1;
        } else if args.is(index, "store") && index + 1 < args.len() {
            index += 1;
            stored = Some(index);
        }
        index += 1;
    }
    let sorted = KeyPosition { index: 1, flags: KeyFlags::RO.or(KeyFlags::ACCESS) };
    let flags = KeyFlags::OW.or(KeyFlags::UPDATE);
    let stored = stored.map(|index| KeyPosition { index, flags });
    Some([sorted].into_iter().chain(stored).collect())
}

/// What `BY` or `GET` names beside each element.
#[derive(Debug, Clone, Copy)]
enum Pattern<'a> {
    /// `#`: the element itself.
    Element,
    /// Without an asterisk it names nothing.
    Nothing,
    /// The key that has the element in place of the asterisk, or a field of the hash there.
    Key { before: &'a [u8], behind: &'a [u8], field: Option<&'a [u8]> },
}

impl<'a> Pattern<'a> {
    /// The peers look for `#`, `*` and `->` up to a NUL, and take the rest as it is.
    fn parse(text: &'a [u8]) -> Self {
        let seen = before_nul(text);
        let Some(star) = memchr::memchr(b'*', seen) else {
            return if seen == b"#" { Self::Element } else { Self::Nothing };
        };
        let arrow = seen[star + 1..].windows(2).position(|two| two == b"->");
        let arrow = arrow.map(|at| star + 1 + at).filter(|at| at + 2 < seen.len());
        Self::Key {
            before: &text[..star],
            behind: &text[star + 1..arrow.unwrap_or(text.len())],
            field: arrow.map(|at| &text[at + 2..]),
        }
    }

    /// Puts the key that belongs to an element into `name`, if there is one.
    fn name(&self, element: &[u8], name: &mut Vec<u8>) -> bool {
        let Self::Key { before, behind, .. } = self else { return false };
        name.clear();
        [before, element, behind].iter().for_each(|part| name.extend_from_slice(part));
        true
    }

    /// What is found for an element.
    fn look_up<'r>(
        &self,
        ks: &'r mut Keyspace<'_>,
        element: &'r [u8],
        name: &mut Vec<u8>,
    ) -> Option<StrRef<'r>> {
        if matches!(self, Self::Element) {
            return Some(StrRef::Bytes(element));
        }
        if !self.name(element, name) {
            return None;
        }
        let (key, horizon_ms) = (ks.key(name), ks.horizon_ms());
        let found = ks.read_entry(&key)?;
        let Self::Key { field: Some(field), .. } = self else { return found.string().ok() };
        let value = found.typed::<Hash>().ok()?.get(field, horizon_ms)?;
        Some(match value {
            Value::Str(bytes) => StrRef::Bytes(bytes),
            Value::Int(int) => StrRef::Int(int),
        })
    }
}

/// What is asked for.
#[derive(Debug, Default)]
struct Request<'a> {
    is_descending: bool,
    by_text: bool,
    /// The elements stay in the order that they have.
    is_unsorted: bool,
    by: Option<Pattern<'a>>,
    limit: Option<(i64, i64)>,
    get: SmallVec<[Pattern<'a>; 4]>,
    store: Option<&'a [u8]>,
}

impl<'a> Request<'a> {
    fn parse(cx: &Cx<'_>, args: &Args<'a>) -> Result<Self, CommandError> {
        let mut request = Self::default();
        let mut index = 2;
        while index < args.len() {
            let left = args.len() - index - 1;
            if args.is(index, "asc") {
                request.is_descending = false;
            } else if args.is(index, "desc") {
                request.is_descending = true;
            } else if args.is(index, "alpha") {
                request.by_text = true;
            } else if args.is(index, "limit") && left >= 2 {
                request.limit = Some((int_arg(args, index + 1)?, int_arg(args, index + 2)?));
                index += 2;
            } else if args.is(index, "store") && left >= 1 && cx.spec.flags.has(Flags::WRITE) {
                request.store = Some(args.at(index + 1));
                index += 1;
            } else if args.is(index, "by") && left >= 1 {
                let pattern = Pattern::parse(args.at(index + 1));
                if matches!(pattern, Pattern::Key { .. }) {
                    check_slot(cx, args, index)?;
                    check_rights(cx, args, index)?;
                    request.by = Some(pattern);
                } else {
                    request.is_unsorted = true;
                }
                index += 1;
            } else if args.is(index, "get") && left >= 1 {
                let pattern = Pattern::parse(args.at(index + 1));
                if !matches!(pattern, Pattern::Element) {
                    check_slot(cx, args, index)?;
                }
                check_rights(cx, args, index)?;
                request.get.push(pattern);
                index += 1;
            } else {
                return Err(CommandError::Syntax);
            }
            index += 1;
        }
        Ok(request)
    }

    /// Which of `len` elements are wanted.
    fn range(&self, len: usize) -> Range<usize> {
        let Some((start, count)) = self.limit else { return 0..len };
        let start = usize::try_from(start).unwrap_or(0).min(len);
        let count = usize::try_from(count).unwrap_or(len);
        start..start.saturating_add(count).min(len)
    }

    /// A text, as far as it is compared.
    fn compared<'t>(&self, text: &'t [u8]) -> &'t [u8] {
        if self.store.is_some() { text } else { before_nul(text) }
    }

    /// Puts the elements that are wanted in order, by what they are.
    fn sort(
        &self,
        elements: &[Value<'_>],
        range: Range<usize>,
    ) -> Result<Vec<Place>, CommandError> {
        let mut places = Vec::with_capacity(elements.len());
        for (index, element) in elements.iter().enumerate() {
            let rank = if self.by_text {
                rank_of_text(self.compared(element.bytes(&mut itoa::Buffer::new())))
            } else {
                order_key(number_of(*element).ok_or(NOT_NUMBERS)?)
            };
            places.push(Place { rank, index });
        }
        Ok(self.arrange(places, range, |a, b| self.compare(elements[a], elements[b])))
    }

    fn compare(&self, a: Value<'_>, b: Value<'_>) -> Ordering {
        if let (Value::Int(a), Value::Int(b)) = (a, b)
            && a == b
        {
            return Ordering::Equal;
        }
        let (mut a_digits, mut b_digits) = (itoa::Buffer::new(), itoa::Buffer::new());
        let (a, b) = (a.bytes(&mut a_digits), b.bytes(&mut b_digits));
        // Numbers that are equal have an order all the same: that of their texts.
        if self.by_text { self.compared(a).cmp(self.compared(b)) } else { a.cmp(b) }
    }

    /// Sorts by ranks, then by `compare`, and answers what lies in the range. What is the same stays in its
    /// order.
    fn arrange(
        &self,
        mut places: Vec<Place>,
        range: Range<usize>,
        compare: impl Fn(usize, usize) -> Ordering,
    ) -> Vec<Place> {
        if range.is_empty() {
            return Vec::new();
        }
        if self.is_descending {
            places.iter_mut().for_each(|place| place.rank = !place.rank);
        }
        let order = |a: &Place, b: &Place| {
            a.rank.cmp(&b.rank).then_with(|| {
                let order = compare(a.index, b.index);
                let order = if self.is_descending { order.reverse() } else { order };
                order.then(a.index.cmp(&b.index))
            })
        };
        // What nobody wants needs no order.
        if range.end < places.len() {
            places.select_nth_unstable_by(range.end, order);
            places.truncate(range.end);
        }
        if range.start > 0 {
            places.select_nth_unstable_by(range.start, order);
            places.drain(..range.start);
        }
        places.sort_unstable_by(order);
        places
    }
}

/// An element on its way to its place.
#[derive(Debug, Clone, Copy)]
struct Place {
    /// What it is sorted by, or the beginning of that.
    rank: u64,
    /// Where it was.
    index: usize,
}

const NOT_NUMBERS: CommandError =
    CommandError::err("One or more scores can't be converted into double");

fn before_nul(text: &[u8]) -> &[u8] {
    &text[..memchr::memchr(0, text).unwrap_or(text.len())]
}

/// The first bytes, as a number that sorts like them.
fn rank_of_text(text: &[u8]) -> u64 {
    let mut first = [0; 8];
    let len = text.len().min(8);
    first[..len].copy_from_slice(&text[..len]);
    u64::from_be_bytes(first)
}

fn number_of(value: Value<'_>) -> Option<f64> {
    match value {
        Value::Int(int) => Some(int as f64),
        Value::Str(text) => parse_double(before_nul(text)),
    }
}

/// In a cluster: refuses a pattern whose keys may lie in other slots than the key to sort.
fn check_slot(cx: &Cx<'_>, args: &Args<'_>, option: usize) -> CommandResult {
    if !cx.server.is_cluster
        || pattern_slot(args.at(option + 1)) == Some(cx.ks.key(args.at(1)).slot)
    {
        return Ok(());
    }
    let option = if args.is(option, "by") { "BY" } else { "GET" };
    Err(CommandError::text(format!(
        "{option} option of SORT denied in Cluster mode when keys formed by the pattern may be in \
         different slots."
    )))
}

/// Refuses an option whose keys nobody can tell beforehand to who may not read all keys.
fn check_rights(cx: &Cx<'_>, args: &Args<'_>, option: usize) -> CommandResult {
    if cx.client.is_free() || may_read_all_keys(cx, args) {
        return Ok(());
    }
    let option = if args.is(option, "by") { "BY" } else { "GET" };
    Err(CommandError::text(format!(
        "{option} option of SORT denied due to insufficient ACL permissions."
    )))
}

/// The elements of a value in its own order, all of them or only a range.
fn elements_of<'a>(obj: &'a Obj, range: Range<usize>, is_reversed: bool) -> Vec<Value<'a>> {
    let count = range.len();
    let mut elements = Vec::with_capacity(count);
    if count == 0 {
        return elements;
    }
    match obj {
        Obj::List(list) if is_reversed => {
            elements.extend(list.iter_back_from(list.len() - 1 - range.start).take(count));
        }
        Obj::List(list) => elements.extend(list.iter_from(range.start).take(count)),
        Obj::Zset(set) if is_reversed => {
            let ranks = set.len() - range.end..set.len() - range.start;
            elements.extend(set.iter_rev(ranks).map(|(member, _)| member));
        }
        Obj::Zset(set) => elements.extend(set.iter(range).map(|(member, _)| member)),
        Obj::Set(set) => elements.extend(set.iter().skip(range.start).take(count)),
        _ => unreachable!("only these are sorted"),
    }
    elements
}

fn sort(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let mut request = Request::parse(cx, args)?;
    let (key, limit, is_script) = (cx.ks.key(args.at(1)), node_limit(cx), cx.ks.is_script);
    let found = match cx.ks.read_entry(&key).map(|found| found.obj()) {
        None => None,
        Some(Some(obj @ (Obj::List(_) | Obj::Set(_) | Obj::Zset(_)))) => Some(obj),
        Some(_) => return Err(CommandError::WrongType),
    };
    let len = match found {
        Some(Obj::List(list)) => list.len(),
        Some(Obj::Set(set)) => set.len(),
        Some(Obj::Zset(set)) => set.len(),
        _ => 0,
    };
    if request.is_unsorted
        && matches!(found, Some(Obj::Set(_)))
        && (request.store.is_some() || is_script)
    {
        // What a set's order leaves behind would differ from server to server.
        (request.is_unsorted, request.by_text, request.by) = (false, true, None);
    }
    let reaches = !request.get.is_empty() || request.by.is_some() && !request.is_unsorted;
    let range = request.range(len);
    if !reaches {
        weigh(if request.is_unsorted { range.end } else { len * MADE }, cx.can_go_apart)?;
    }
    let (wanted, is_reversed) =
        if request.is_unsorted { (range.clone(), request.is_descending) } else { (0..len, false) };
    let elements = found.map_or_else(Vec::new, |obj| elements_of(obj, wanted, is_reversed));
    if reaches {
        let elements = Texts::of(&elements);
        return sort_beside_others(cx, &request, &elements, range);
    }
    let places = if request.is_unsorted { None } else { Some(request.sort(&elements, range)?) };
    let places = places.as_deref();
    let count = places.map_or(elements.len(), <[Place]>::len);
    let sorted = (0..count).map(|at| elements[places.map_or(at, |places| places[at].index)]);
    let Some(name) = request.store else {
        cx.reply.array(count);
        sorted.for_each(|element| bulk_value(&mut cx.reply, element));
        return Ok(());
    };
    let mut list = List::new();
    for element in sorted {
        list.push(End::Tail, [element.bytes(&mut itoa::Buffer::new())], limit);
    }
    store(cx, name, list)
}

/// Goes on where other keys are looked at, for which the elements had to leave their own.
fn sort_beside_others(
    cx: &mut Cx<'_>,
    request: &Request<'_>,
    elements: &Texts,
    range: Range<usize>,
) -> CommandResult {
    let unsorted = |range: Range<usize>| range.map(|index| Place { rank: 0, index }).collect();
    let places: Vec<Place> = match &request.by {
        _ if request.is_unsorted => unsorted(0..elements.len()),
        Some(pattern) => sort_by_others(cx, request, pattern, elements, range)?,
        None => {
            let values: Vec<_> = elements.iter().map(Value::Str).collect();
            request.sort(&values, range)?
        }
    };
    let get = if request.get.is_empty() { &[Pattern::Element][..] } else { &request.get };
    let mut name = Vec::new();
    let chosen = || places.iter().map(|place| elements.at(place.index));
    reach(cx, get, chosen())?;
    let Some(stored) = request.store else {
        cx.reply.array(places.len() * get.len());
        for (element, pattern) in chosen().flat_map(|element| get.iter().map(move |p| (element, p)))
        {
            match pattern.look_up(&mut cx.ks, element, &mut name) {
                Some(value) => Cx::bulk_str_ref(&mut cx.reply, value),
                None => cx.reply.null(),
            }
        }
        return Ok(());
    };
    let (mut list, limit) = (List::new(), node_limit(cx));
    for (element, pattern) in chosen().flat_map(|element| get.iter().map(move |p| (element, p))) {
        let value = pattern.look_up(&mut cx.ks, element, &mut name).unwrap_or(StrRef::Bytes(b""));
        value.with(|text| list.push(End::Tail, [text], limit));
    }
    store(cx, stored, list)
}

/// Puts the elements that are wanted in order, by what a pattern names beside them.
fn sort_by_others(
    cx: &mut Cx<'_>,
    request: &Request<'_>,
    pattern: &Pattern<'_>,
    elements: &Texts,
    range: Range<usize>,
) -> Result<Vec<Place>, CommandError> {
    reach(cx, std::slice::from_ref(pattern), elements.iter())?;
    let mut places = Vec::with_capacity(elements.len());
    let (mut texts, mut name, mut are_numbers) = (Texts::default(), Vec::new(), true);
    for (index, element) in elements.iter().enumerate() {
        let value = pattern.look_up(&mut cx.ks, element, &mut name);
        let rank = if request.by_text {
            // One byte more than nothing, before which comes what is not there.
            texts.push(|out| {
                let Some(value) = value else { return };
                out.push(1);
                value.with(|text| out.extend_from_slice(request.compared(text)));
            });
            rank_of_text(texts.at(index))
        } else {
            let number = match value {
                None => Some(0.0),
                Some(StrRef::Int(int)) => Some(int as f64),
                Some(text) => text.with(|text| number_of(Value::Str(text))),
            };
            are_numbers &= number.is_some();
            order_key(number.unwrap_or_default())
        };
        places.push(Place { rank, index });
    }
    if !are_numbers {
        return Err(NOT_NUMBERS);
    }
    let values = if request.by_text { &texts } else { elements };
    Ok(request.arrange(places, range, |a, b| values.at(a).cmp(values.at(b))))
}

/// Has what the patterns name beside the elements within reach.
fn reach<'e>(
    cx: &mut Cx<'_>,
    patterns: &[Pattern<'_>],
    elements: impl Iterator<Item = &'e [u8]>,
) -> CommandResult {
    cx.reach(|need| {
        let mut name = Vec::new();
        for element in elements {
            for pattern in patterns {
                if pattern.name(element, &mut name) {
                    need(&name);
                }
            }
        }
    })
}

/// Puts the result under a key, whatever was there; an empty one deletes it.
fn store(cx: &mut Cx<'_>, name: &[u8], mut list: List) -> CommandResult {
    let (key, len) = (cx.ks.key(name), list.len());
    if len > 0 {
        list.settle(node_limit(cx));
        cx.ks.set_obj(&key, Obj::List(list));
        cx.ks.changed(&key, NotifyClass::LIST, "sortstore", len);
    } else {
        cx.ks.delete(&key);
    }
    cx.reply.len_int(len);
    Ok(())
}

/// Texts in one buffer.
#[derive(Debug, Default)]
struct Texts {
    bytes: Vec<u8>,
    /// Where each of them ends.
    ends: Vec<usize>,
}

impl Texts {
    fn of(values: &[Value<'_>]) -> Self {
        let mut texts = Self::default();
        texts.ends.reserve(values.len());
        values.iter().for_each(|value| texts.push(|out| value.append_to(out)));
        texts
    }

    fn push(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        write(&mut self.bytes);
        self.ends.push(self.bytes.len());
    }

    fn len(&self) -> usize {
        self.ends.len()
    }

    fn at(&self, index: usize) -> &[u8] {
        let start = if index == 0 { 0 } else { self.ends[index - 1] };
        &self.bytes[start..self.ends[index]]
    }

    fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len()).map(|index| self.at(index))
    }
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&SORT, &SORT_RO];
