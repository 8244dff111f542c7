//! SORT and SORT_RO.
//!
//! Strings are compared bytewise up to their first NUL, as Valkey and Redis do in the C locale.
//! With STORE they are compared in full, so that the result is the same on every server.
//!
//! The keys that `BY` and `GET` read are discovered during execution. See [`Cx::extend_lock_set`].

use std::cmp::Ordering;
use std::ops::Range;

use smallvec::SmallVec;
use tsubame_base::Identity;
use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Change, Key, KeyEvent, Keyspace, Obj, StrRef, pattern_slot};
use tsubame_types::double::parse_double_as;
use tsubame_types::hash::Hash;
use tsubame_types::list::{End, List, NodeCopies};
use tsubame_types::listpack::Value;
use tsubame_types::zset::order_key;

use crate::commands::cost::{STEPS_PER_UPDATE, offload_if_expensive};
use crate::commands::list::{bulk_value, node_limit};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags,
    KeyPosition, KeyPositions, KeySpec, Run, int_arg, may_read_all_keys,
};

const COMPLEXITY: &str = "O(N+M*log(M)) where N is the number of elements in the list or set to sort, and M the number of returned elements. When the elements are not sorted, complexity is O(N).";

const SOURCE_KEY: KeySpec = KeySpec::at(1).read_only();
const PATTERN_KEYS: KeySpec = KeySpec::unknown()
    .read_only()
    .with_notes("The keys that `BY` and `GET` read depend on the elements.");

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
    Arg::one_of("order", &[Arg::pure_token("asc", "ASC"), Arg::pure_token("desc", "DESC")])
        .optional();
const SORTING: Arg = Arg::pure_token("sorting", "ALPHA").optional();

static SORT: CommandSpec = CommandSpec {
    name: "sort",
    summary: "Sorts a list, set or sorted set, and returns or stores the result.",
    since: "1.0.0",
    complexity: COMPLEXITY,
    group: Group::Generic,
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.union(Flags::DENYOOM),
    acl: Acl::SET.union(Acl::SORTEDSET).union(Acl::LIST).union(Acl::DANGEROUS),
    keys: &[
        SOURCE_KEY,
        PATTERN_KEYS,
        KeySpec::unknown()
            .with(KeyFlags::OW.union(KeyFlags::UPDATE))
            .with_notes("`STORE` may appear anywhere among the options."),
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
    run: Run::Extending(sort),
    ..CommandSpec::DEFAULT
};

static SORT_RO: CommandSpec = CommandSpec {
    name: "sort_ro",
    summary: "Sorts a list, set or sorted set and returns the result. Read-only variant of SORT.",
    since: "7.0.0",
    complexity: COMPLEXITY,
    group: Group::Generic,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY,
    acl: Acl::SET.union(Acl::SORTEDSET).union(Acl::LIST).union(Acl::DANGEROUS),
    keys: &[SOURCE_KEY, PATTERN_KEYS],
    args: &[KEY, BY, LIMIT, GET, ORDER, SORTING],
    run: Run::Extending(sort),
    ..CommandSpec::DEFAULT
};

/// Returns the source key and the destination of the last `STORE` that is not the argument of
/// another option.
fn find_keys(args: &Args<'_>) -> Option<KeyPositions> {
    let (mut index, mut destination) = (2, None);
    while index < args.len() {
        if args.is(index, "limit") {
            index += 2;
        } else if args.is(index, "by") || args.is(index, "get") {
            index += 1;
        } else if args.is(index, "store") && index + 1 < args.len() {
            index += 1;
            destination = Some(index);
        }
        index += 1;
    }
    let sorted = KeyPosition { index: 1, flags: KeyFlags::RO.union(KeyFlags::ACCESS) };
    let flags = KeyFlags::OW.union(KeyFlags::UPDATE);
    let destination = destination.map(|index| KeyPosition { index, flags });
    Some([sorted].into_iter().chain(destination).collect())
}

/// A `BY` or `GET` pattern, which maps each element to a value.
#[derive(Debug, Clone, Copy)]
enum Pattern<'a> {
    /// `#`: the element itself.
    Element,
    /// A pattern without `*`, which refers to no key.
    Constant,
    /// The key formed by replacing `*` with the element, or a field of the hash at that key.
    Key { prefix: &'a [u8], suffix: &'a [u8], field: Option<&'a [u8]> },
}

impl<'a> Pattern<'a> {
    /// Parses a pattern. Like Valkey and Redis, searches for `#`, `*` and `->` only up to the first
    /// NUL and takes the rest literally.
    fn parse(text: &'a [u8]) -> Self {
        let searched = before_nul(text);
        let Some(star) = memchr::memchr(b'*', searched) else {
            return if searched == b"#" { Self::Element } else { Self::Constant };
        };
        let arrow = searched[star + 1..].windows(2).position(|two| two == b"->");
        let arrow = arrow.map(|at| star + 1 + at).filter(|at| at + 2 < searched.len());
        Self::Key {
            prefix: &text[..star],
            suffix: &text[star + 1..arrow.unwrap_or(text.len())],
            field: arrow.map(|at| &text[at + 2..]),
        }
    }

    /// Writes the key name for `element` into `name`. Returns `false` if the pattern refers to no
    /// key.
    fn key_for(&self, element: &[u8], name: &mut Vec<u8>) -> bool {
        let Self::Key { prefix, suffix, .. } = self else { return false };
        name.clear();
        [prefix, element, suffix].iter().for_each(|part| name.extend_from_slice(part));
        true
    }

    /// Returns the value that the pattern yields for `element`.
    fn look_up<'r>(
        &self,
        ks: &'r mut Keyspace<'_>,
        element: &'r [u8],
        name: &mut Vec<u8>,
    ) -> Option<StrRef<'r>> {
        if matches!(self, Self::Element) {
            return Some(StrRef::Bytes(element));
        }
        if !self.key_for(element, name) {
            return None;
        }
        let (key, expiry_cutoff_ms) = (ks.key(name), ks.expiry_cutoff_ms());
        let found = ks.read_entry(&key)?;
        let Self::Key { field: Some(field), .. } = self else { return found.string().ok() };
        let value = found.typed::<Hash>().ok()?.get(field, expiry_cutoff_ms)?;
        Some(match value {
            Value::Str(bytes) => StrRef::Bytes(bytes),
            Value::Int(int) => StrRef::Int(int),
        })
    }

    /// Returns `true` if the pattern names a hash field that has expired but is not deleted yet.
    fn names_expired_field(&self, ks: &Keyspace<'_>, element: &[u8], name: &mut Vec<u8>) -> bool {
        let Self::Key { field: Some(field), .. } = self else { return false };
        self.key_for(element, name);
        let hash = ks.peek_shared(&ks.key(name)).and_then(|found| found.hash().ok());
        hash.is_some_and(|it| {
            it.get(field, ks.expiry_cutoff_ms()).is_none() && it.get(field, 0).is_some()
        })
    }
}

/// The parsed options of SORT.
#[derive(Debug, Default)]
struct SortOptions<'a> {
    is_descending: bool,
    is_alpha: bool,
    /// Whether to skip sorting, as `BY` with a constant pattern requests.
    is_unsorted: bool,
    by: Option<Pattern<'a>>,
    limit: Option<(i64, i64)>,
    get: SmallVec<[Pattern<'a>; 4]>,
    store: Option<&'a [u8]>,
    float_syntax: Identity,
}

impl<'a> SortOptions<'a> {
    fn parse(cx: &Cx<'_>, args: &Args<'a>) -> Result<Self, CommandError> {
        let mut options = Self { float_syntax: cx.float_syntax(), ..Self::default() };
        let mut index = 2;
        while index < args.len() {
            let remaining = args.len() - index - 1;
            if args.is(index, "asc") {
                options.is_descending = false;
            } else if args.is(index, "desc") {
                options.is_descending = true;
            } else if args.is(index, "alpha") {
                options.is_alpha = true;
            } else if args.is(index, "limit") && remaining >= 2 {
                options.limit = Some((int_arg(args, index + 1)?, int_arg(args, index + 2)?));
                index += 2;
            } else if args.is(index, "store")
                && remaining >= 1
                && cx.spec.flags.intersects(Flags::WRITE)
            {
                options.store = Some(args.at(index + 1));
                index += 1;
            } else if args.is(index, "by") && remaining >= 1 {
                let pattern = Pattern::parse(args.at(index + 1));
                if matches!(pattern, Pattern::Key { .. }) {
                    check_slot(cx, args, index)?;
                    check_permissions(cx, args, index)?;
                    options.by = Some(pattern);
                } else {
                    options.is_unsorted = true;
                }
                index += 1;
            } else if args.is(index, "get") && remaining >= 1 {
                let pattern = Pattern::parse(args.at(index + 1));
                if !matches!(pattern, Pattern::Element) {
                    check_slot(cx, args, index)?;
                }
                check_permissions(cx, args, index)?;
                options.get.push(pattern);
                index += 1;
            } else {
                return Err(CommandError::Syntax);
            }
            index += 1;
        }
        Ok(options)
    }

    /// Returns the range that LIMIT selects from `len` elements.
    fn range(&self, len: usize) -> Range<usize> {
        let Some((start, count)) = self.limit else { return 0..len };
        let start = usize::try_from(start).unwrap_or(0).min(len);
        let count = usize::try_from(count).unwrap_or(len);
        start..start.saturating_add(count).min(len)
    }

    /// Returns the part of a string that takes part in comparisons.
    fn collation_bytes<'t>(&self, text: &'t [u8]) -> &'t [u8] {
        if self.store.is_some() { text } else { before_nul(text) }
    }

    /// Sorts the elements by their own value and returns those in `range`.
    fn sort(
        &self,
        elements: &[Value<'_>],
        range: Range<usize>,
    ) -> Result<Vec<SortItem>, CommandError> {
        let mut items = Vec::with_capacity(elements.len());
        for (index, element) in elements.iter().enumerate() {
            let sort_key = if self.is_alpha {
                text_sort_key(self.collation_bytes(element.bytes(&mut itoa::Buffer::new())))
            } else {
                order_key(to_number(self.float_syntax, *element).ok_or(INVALID_SCORE)?)
            };
            items.push(SortItem { sort_key, index });
        }
        Ok(self.sort_range(items, range, |a, b| self.compare(elements[a], elements[b])))
    }

    fn compare(&self, a: Value<'_>, b: Value<'_>) -> Ordering {
        if let (Value::Int(a), Value::Int(b)) = (a, b)
            && a == b
        {
            return Ordering::Equal;
        }
        let (mut a_digits, mut b_digits) = (itoa::Buffer::new(), itoa::Buffer::new());
        let (a, b) = (a.bytes(&mut a_digits), b.bytes(&mut b_digits));
        // Equal numbers are ordered by their string form.
        if self.is_alpha { self.collation_bytes(a).cmp(self.collation_bytes(b)) } else { a.cmp(b) }
    }

    /// Sorts by sort key, then by `compare`, and returns the items in `range`. The sort is stable.
    fn sort_range(
        &self,
        mut items: Vec<SortItem>,
        range: Range<usize>,
        compare: impl Fn(usize, usize) -> Ordering,
    ) -> Vec<SortItem> {
        if range.is_empty() {
            return Vec::new();
        }
        if self.is_descending {
            items.iter_mut().for_each(|item| item.sort_key = !item.sort_key);
        }
        let order = |a: &SortItem, b: &SortItem| {
            a.sort_key.cmp(&b.sort_key).then_with(|| {
                let order = compare(a.index, b.index);
                let order = if self.is_descending { order.reverse() } else { order };
                order.then(a.index.cmp(&b.index))
            })
        };
        // Partition first, so that only the requested range has to be sorted.
        if range.end < items.len() {
            items.select_nth_unstable_by(range.end, order);
            items.truncate(range.end);
        }
        if range.start > 0 {
            items.select_nth_unstable_by(range.start, order);
            items.drain(..range.start);
        }
        items.sort_unstable_by(order);
        items
    }
}

/// An element being sorted.
#[derive(Debug, Clone, Copy)]
struct SortItem {
    /// The numeric score or the string prefix, encoded to compare as an integer.
    sort_key: u64,
    /// The original index of the element.
    index: usize,
}

const INVALID_SCORE: CommandError =
    CommandError::conflict("ERR One or more scores can't be converted into double");

fn before_nul(text: &[u8]) -> &[u8] {
    &text[..memchr::memchr(0, text).unwrap_or(text.len())]
}

/// Returns the first eight bytes as an integer that sorts in the same order.
fn text_sort_key(text: &[u8]) -> u64 {
    let mut first = [0; 8];
    let len = text.len().min(8);
    first[..len].copy_from_slice(&text[..len]);
    u64::from_be_bytes(first)
}

fn to_number(syntax: Identity, value: Value<'_>) -> Option<f64> {
    match value {
        Value::Int(int) => Some(int as f64),
        Value::Str(text) => parse_double_as(syntax, before_nul(text)),
    }
}

/// In cluster mode, rejects a pattern whose keys may be in a different slot than the source key.
fn check_slot(cx: &Cx<'_>, args: &Args<'_>, option: usize) -> CommandResult {
    if !cx.server.is_cluster()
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

/// Rejects a `BY` or `GET` option unless the client may read all keys, because its keys are not
/// known in advance.
fn check_permissions(cx: &Cx<'_>, args: &Args<'_>, option: usize) -> CommandResult {
    if cx.client.is_unrestricted() || may_read_all_keys(cx, args) {
        return Ok(());
    }
    let option = if args.is(option, "by") { "BY" } else { "GET" };
    Err(CommandError::text(format!(
        "{option} option of SORT denied due to insufficient ACL permissions."
    )))
}

/// Returns the elements in `range`, in the collection's own order or its reverse.
fn elements_of<'a>(
    obj: &'a Obj,
    range: Range<usize>,
    is_reversed: bool,
    cutoff_ms: u64,
    copies: &'a mut NodeCopies,
) -> Vec<Value<'a>> {
    if let Obj::List(list) = obj {
        let mirrored = list.len().saturating_sub(range.end)..list.len().saturating_sub(range.start);
        let mut elements = list.values(if is_reversed { mirrored } else { range }, copies);
        if is_reversed {
            elements.reverse();
        }
        return elements;
    }
    let count = range.len();
    let mut elements = Vec::with_capacity(count);
    if count == 0 {
        return elements;
    }
    match obj {
        Obj::Zset(set) if is_reversed => {
            let ranks = set.len() - range.end..set.len() - range.start;
            elements.extend(set.iter_rev(ranks).map(|(member, _)| member));
        }
        Obj::Zset(set) => elements.extend(set.iter(range).map(|(member, _)| member)),
        Obj::Set(set) => elements.extend(set.live(cutoff_ms).iter().skip(range.start).take(count)),
        _ => unreachable!("only lists, sets and sorted sets can be sorted"),
    }
    elements
}

fn sort(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let mut options = SortOptions::parse(cx, args)?;
    let (key, limit, is_script) = (cx.ks.key(args.at(1)), node_limit(cx), cx.ks.is_script);
    let (loader, cutoff_ms) = (&mut cx.node_loader(), cx.ks.expiry_cutoff_ms());
    cx.ks.expand_hot_nodes(&key);
    let found = match cx.ks.read_entry(&key).map(|found| found.obj()) {
        None => None,
        Some(Some(obj @ (Obj::List(_) | Obj::Set(_) | Obj::Zset(_)))) => Some(obj),
        Some(_) => return Err(CommandError::WrongType),
    };
    let len = match found {
        Some(Obj::List(list)) => list.len(),
        Some(Obj::Set(set)) => set.live(cutoff_ms).count(),
        Some(Obj::Zset(set)) => set.len(),
        _ => 0,
    };
    if options.is_unsorted
        && matches!(found, Some(Obj::Set(_)))
        && (options.store.is_some() || is_script)
    {
        // The iteration order of a set differs between servers, so sort to make the result
        // deterministic.
        (options.is_unsorted, options.is_alpha, options.by) = (false, true, None);
    }
    let reads_other_keys = !options.get.is_empty() || options.by.is_some() && !options.is_unsorted;
    let range = options.range(len);
    if !reads_other_keys {
        let steps = match found {
            _ if !options.is_unsorted => len * STEPS_PER_UPDATE,
            // Only a set cannot seek to the offset.
            Some(Obj::Set(_)) => range.end,
            _ => range.len(),
        };
        offload_if_expensive(steps, cx.can_offload)?;
    }
    let (wanted, is_reversed) =
        if options.is_unsorted { (range.clone(), options.is_descending) } else { (0..len, false) };
    if let Some(Obj::List(list)) = found {
        let start = if is_reversed { len.saturating_sub(wanted.end) } else { wanted.start };
        list.load_range(start, wanted.len(), loader)?;
    }
    let mut copies = NodeCopies::default();
    let elements = found
        .map_or_else(Vec::new, |obj| elements_of(obj, wanted, is_reversed, cutoff_ms, &mut copies));
    if reads_other_keys {
        let elements = StringBuffer::from_values(&elements);
        cx.continue_on_worker()?;
        return sort_with_lookups(cx, &key, &options, &elements, range);
    }
    let items = if options.is_unsorted { None } else { Some(options.sort(&elements, range)?) };
    let items = items.as_deref();
    let count = items.map_or(elements.len(), <[SortItem]>::len);
    let sorted = (0..count).map(|at| elements[items.map_or(at, |items| items[at].index)]);
    let Some(name) = options.store else {
        cx.reply.array(count);
        sorted.for_each(|element| bulk_value(&mut cx.reply, element));
        return Ok(());
    };
    let mut list = List::new();
    for element in sorted {
        list.push(End::Tail, [element.bytes(&mut itoa::Buffer::new())], limit);
    }
    cx.ks.expire_all_members(&key);
    store_result(cx, name, list)
}

/// Completes a SORT that reads other keys. The elements have been copied, so that the source is no
/// longer borrowed.
fn sort_with_lookups(
    cx: &mut Cx<'_>,
    source: &Key<'_>,
    options: &SortOptions<'_>,
    elements: &StringBuffer,
    range: Range<usize>,
) -> CommandResult {
    let unsorted =
        |range: Range<usize>| range.map(|index| SortItem { sort_key: 0, index }).collect();
    let items: Vec<SortItem> = match &options.by {
        _ if options.is_unsorted => unsorted(0..elements.len()),
        Some(pattern) => sort_by_pattern(cx, options, pattern, elements, range)?,
        None => {
            let values: Vec<_> = elements.iter().map(Value::Str).collect();
            options.sort(&values, range)?
        }
    };
    let get = if options.get.is_empty() { &[Pattern::Element][..] } else { &options.get };
    let mut name = Vec::new();
    let selected = || items.iter().map(|item| elements.at(item.index));
    lock_pattern_keys(cx, get, selected())?;
    let Some(destination) = options.store else {
        cx.reply.array(items.len() * get.len());
        for (element, pattern) in
            selected().flat_map(|element| get.iter().map(move |p| (element, p)))
        {
            match pattern.look_up(&mut cx.ks, element, &mut name) {
                Some(value) => Cx::bulk_str_ref(&mut cx.reply, value),
                None => cx.reply.null(),
            }
        }
        return Ok(());
    };
    let (mut list, limit) = (List::new(), node_limit(cx));
    for (element, pattern) in selected().flat_map(|element| get.iter().map(move |p| (element, p))) {
        let value = pattern.look_up(&mut cx.ks, element, &mut name).unwrap_or(StrRef::Bytes(b""));
        value.with(|text| list.push(End::Tail, [text], limit));
    }
    cx.ks.expire_all_members(source);
    // A replica would still see such a field, so it receives the result instead of the command.
    let by = options.by.iter().flat_map(|by| elements.iter().map(move |element| (element, by)));
    let mut lookups = by.chain(selected().flat_map(|it| get.iter().map(move |p| (it, p))));
    if cx.ks.is_logged()
        && !list.is_empty()
        && lookups.any(|(element, it)| it.names_expired_field(&cx.ks, element, &mut name))
    {
        // The log must have an expiry of the old value before the new one.
        cx.ks.delete_if_expired(&cx.ks.key(destination));
        cx.ks.propagate_as_delete(&cx.ks.key(destination));
        for values in list.values(0..list.len(), &mut NodeCopies::default()).chunks(1024) {
            cx.ks.propagate_as(|command| {
                values.iter().fold(command.arg("RPUSH").arg(destination), |command, value| {
                    command.arg(value.bytes(&mut itoa::Buffer::new()))
                })
            });
        }
        store_result(cx, destination, list)?;
        cx.ks.propagate_metadata(&cx.ks.key(destination));
        return Ok(());
    }
    store_result(cx, destination, list)
}

/// Sorts the elements by the values of a `BY` pattern and returns those in `range`.
fn sort_by_pattern(
    cx: &mut Cx<'_>,
    options: &SortOptions<'_>,
    pattern: &Pattern<'_>,
    elements: &StringBuffer,
    range: Range<usize>,
) -> Result<Vec<SortItem>, CommandError> {
    lock_pattern_keys(cx, std::slice::from_ref(pattern), elements.iter())?;
    let mut items = Vec::with_capacity(elements.len());
    let (mut texts, mut name, mut are_numbers) = (StringBuffer::default(), Vec::new(), true);
    for (index, element) in elements.iter().enumerate() {
        let value = pattern.look_up(&mut cx.ks, element, &mut name);
        let sort_key = if options.is_alpha {
            // Prefix existing values with one byte, so that a missing value sorts before an empty
            // string.
            texts.push(|out| {
                let Some(value) = value else { return };
                out.push(1);
                value.with(|text| out.extend_from_slice(options.collation_bytes(text)));
            });
            text_sort_key(texts.at(index))
        } else {
            let number = match value {
                None => Some(0.0),
                Some(StrRef::Int(int)) => Some(int as f64),
                Some(text) => text.with(|text| to_number(options.float_syntax, Value::Str(text))),
            };
            are_numbers &= number.is_some();
            order_key(number.unwrap_or_default())
        };
        items.push(SortItem { sort_key, index });
    }
    if !are_numbers {
        return Err(INVALID_SCORE);
    }
    let values = if options.is_alpha { &texts } else { elements };
    Ok(options.sort_range(items, range, |a, b| values.at(a).cmp(values.at(b))))
}

/// Extends the lock set with the keys that the patterns form from the elements, and loads their
/// values if they are cold.
fn lock_pattern_keys<'e>(
    cx: &mut Cx<'_>,
    patterns: &[Pattern<'_>],
    elements: impl Iterator<Item = &'e [u8]> + Clone,
) -> CommandResult {
    let visit_keys = |add_key: &mut dyn FnMut(&[u8])| {
        let mut name = Vec::new();
        for element in elements.clone() {
            for pattern in patterns {
                if pattern.key_for(element, &mut name) {
                    add_key(&name);
                }
            }
        }
    };
    cx.extend_lock_set(visit_keys)?;
    cx.load_values(visit_keys)
}

/// Stores the result, replacing any existing value. An empty result deletes the key.
fn store_result(cx: &mut Cx<'_>, name: &[u8], mut list: List) -> CommandResult {
    let (key, len) = (cx.ks.key(name), list.len());
    if len > 0 {
        list.choose_encoding(node_limit(cx));
        cx.ks.set_obj(&key, Obj::List(list));
        cx.ks.record(&key, Change::new(KeyEvent::Sortstore, len));
    } else {
        cx.ks.delete(&key);
    }
    cx.reply.len_int(len);
    Ok(())
}

/// A list of strings stored in one buffer.
#[derive(Debug, Default)]
struct StringBuffer {
    bytes: Vec<u8>,
    /// The end offset of each string.
    ends: Vec<usize>,
}

impl StringBuffer {
    fn from_values(values: &[Value<'_>]) -> Self {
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

    fn iter(&self) -> impl Iterator<Item = &[u8]> + Clone {
        (0..self.len()).map(|index| self.at(index))
    }
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&SORT, &SORT_RO];
