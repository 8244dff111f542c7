//! Compares two servers' replies to a command under the command's rule.

use super::templates::Rule;
use crate::support::Reply;

const TTL_TOLERANCE_MS: i64 = 2000;

pub(crate) fn agree(rule: Rule, ours: &Reply, theirs: &Reply) -> bool {
    if ours == theirs || same_error(ours, theirs) {
        return true;
    }
    // The rules never excuse a mismatch that involves an error, a null or a wrong type.
    match rule {
        Rule::Exact | Rule::MultisetIfTable | Rule::PairsIfTable => false,
        Rule::Multiset => sorted(ours) == sorted(theirs) && is_collection(ours),
        Rule::Pairs => sorted_pairs(ours).is_some() && sorted_pairs(ours) == sorted_pairs(theirs),
        Rule::EncodingAfterScript => is_short_string(ours) && is_short_string(theirs),
        Rule::EncodingInRedis { has_scripts } => {
            let is = |reply: &Reply, name: &str| *reply == Reply::Bulk(name.into());
            is(theirs, "listpackex") && (is(ours, "listpack") || is(ours, "hashtable"))
                || has_scripts && agree(Rule::EncodingAfterScript, ours, theirs)
        }
        Rule::Scan => same_scan_page(ours, theirs, Rule::Multiset),
        Rule::ScanPairs => same_scan_page(ours, theirs, Rule::Pairs),
        Rule::CommandTable => normalize_command_info(ours) == normalize_command_info(theirs),
        Rule::Shape => same_shape(ours, theirs),
        Rule::ExpiryTime => same_expiry_times(ours, theirs),
        Rule::IgnoreTimes => without_times(ours) == without_times(theirs),
        Rule::Ttl => within_tolerance(ours, theirs),
    }
}

/// Compares errors as text, because Tsubame replaces invalid UTF-8 from the request with
/// replacement characters.
fn same_error(ours: &Reply, theirs: &Reply) -> bool {
    match (ours, theirs) {
        (Reply::Error(ours), Reply::Error(theirs)) => {
            String::from_utf8_lossy(ours) == String::from_utf8_lossy(theirs)
        }
        _ => false,
    }
}

fn is_short_string(encoding: &Reply) -> bool {
    [b"int".as_slice(), b"embstr"].iter().any(|name| *encoding == Reply::Bulk(name.to_vec()))
}

fn is_collection(reply: &Reply) -> bool {
    matches!(reply, Reply::Array(_) | Reply::Set(_) | Reply::Map(_))
}

fn sorted(reply: &Reply) -> Reply {
    match reply {
        Reply::Array(items) => Reply::Array(sorted_items(items)),
        Reply::Set(items) => Reply::Set(sorted_items(items)),
        Reply::Map(pairs) => {
            let mut pairs = pairs.clone();
            pairs.sort();
            Reply::Map(pairs)
        }
        other => other.clone(),
    }
}

fn sorted_items(items: &[Reply]) -> Vec<Reply> {
    let mut items = items.to_vec();
    items.sort();
    items
}

/// Returns the sorted pairs of a map, or of a flat array that represents one.
fn sorted_pairs(reply: &Reply) -> Option<Reply> {
    match reply {
        Reply::Map(_) => Some(sorted(reply)),
        Reply::Array(items) if items.len() % 2 == 0 => {
            let mut pairs: Vec<Reply> =
                items.chunks(2).map(|pair| Reply::Array(pair.to_vec())).collect();
            pairs.sort();
            Some(Reply::Array(pairs))
        }
        _ => None,
    }
}

/// Sorts subcommands, and removes descriptive texts and Redis-only arguments. COMMAND DOCS has a
/// `subcommands` field; in COMMAND INFO they are the tenth element of an entry.
fn normalize_command_info(reply: &Reply) -> Reply {
    let is_subcommands = |key: &Reply| *key == Reply::Bulk(b"subcommands".to_vec());
    let is_prose = |key: &Reply| {
        [b"summary".as_slice(), b"complexity", b"history", b"notes"]
            .iter()
            .any(|name| *key == Reply::Bulk(name.to_vec()))
    };
    let normalize = |key: &Reply, value: &Reply| {
        let value = normalize_command_info(value);
        if is_subcommands(key) { sorted_pairs(&value).unwrap_or(value) } else { value }
    };
    match reply {
        Reply::Map(pairs) => {
            let kept = pairs.iter().filter(|(key, _)| !is_prose(key));
            Reply::Map(kept.map(|(key, value)| (key.clone(), normalize(key, value))).collect())
        }
        Reply::Array(items) => {
            let mut kept: Vec<Reply> = Vec::new();
            let mut index = 0;
            while index < items.len() {
                if is_prose(&items[index]) {
                    index += 2;
                    continue;
                }
                if is_redis_only_argument(&items[index]) {
                    index += 1;
                    continue;
                }
                let before = kept.last().cloned().unwrap_or(Reply::Null);
                kept.push(normalize(&before, &items[index]));
                index += 1;
            }
            if kept.len() == 10 && matches!(kept[9], Reply::Array(_) | Reply::Set(_)) {
                kept[9] = sorted(&kept[9]);
            }
            Reply::Array(kept)
        }
        Reply::Set(items) => Reply::Set(items.iter().map(normalize_command_info).collect()),
        other => other.clone(),
    }
}

/// Returns `true` for an argument that Redis added after the fork. Valkey has no releases with
/// these version numbers.
fn is_redis_only_argument(argument: &Reply) -> bool {
    let is_newer_release = |name: &Reply, version: &Reply| match (name, version) {
        (Reply::Bulk(name), Reply::Bulk(version)) => {
            name == b"since"
                && ["8.2.", "8.4.", "8.6.", "8.8.", "8.10."]
                    .iter()
                    .any(|release| version.starts_with(release.as_bytes()))
        }
        _ => false,
    };
    match argument {
        Reply::Map(pairs) => pairs.iter().any(|(name, value)| is_newer_release(name, value)),
        Reply::Array(items) => items.windows(2).any(|pair| is_newer_release(&pair[0], &pair[1])),
        _ => false,
    }
}

fn same_scan_page(ours: &Reply, theirs: &Reply, elements: Rule) -> bool {
    match (ours, theirs) {
        (Reply::Array(ours), Reply::Array(theirs)) => match (ours.as_slice(), theirs.as_slice()) {
            ([our_cursor, ours], [their_cursor, theirs]) => {
                our_cursor == their_cursor && agree(elements, ours, theirs)
            }
            _ => false,
        },
        _ => false,
    }
}

fn same_shape(ours: &Reply, theirs: &Reply) -> bool {
    match (ours, theirs) {
        (Reply::Bulk(_), Reply::Bulk(_)) => true,
        (Reply::Array(ours), Reply::Array(theirs)) => {
            ours.len() == theirs.len()
                && ours.iter().zip(theirs).all(|(ours, theirs)| match (ours, theirs) {
                    (Reply::Double(_), Reply::Double(_)) => true,
                    _ => same_shape(ours, theirs),
                })
        }
        _ => false,
    }
}

/// Returns `true` if an expiry time was set as an absolute time. The generator's absolute times, in
/// seconds or milliseconds, lie beyond the reach of all but its longest relative times.
fn is_absolute(reply: &Reply) -> bool {
    match reply {
        Reply::Int(time) => {
            (4_000_000_000..1_000_000_000_000).contains(time)
                || (4_000_000_000_000..9_000_000_000_000).contains(time)
        }
        _ => false,
    }
}

/// Compares each expiry time separately, because one hash may have fields with absolute and with
/// relative times.
fn same_expiry_times(ours: &Reply, theirs: &Reply) -> bool {
    match (ours, theirs) {
        (Reply::Array(ours), Reply::Array(theirs)) => {
            ours.len() == theirs.len()
                && ours.iter().zip(theirs).all(|(ours, theirs)| same_expiry_times(ours, theirs))
        }
        _ => ours == theirs || (!is_absolute(theirs) && within_tolerance(ours, theirs)),
    }
}

/// Removes the timestamps and idle times from an XINFO or XPENDING reply. Keeps -1, which means
/// "never".
fn without_times(reply: &Reply) -> Reply {
    let is_time = |name: &Reply| {
        [b"idle".as_slice(), b"inactive", b"seen-time", b"active-time"]
            .iter()
            .any(|time| *name == Reply::Bulk(time.to_vec()))
    };
    let value_of = |name: &Reply, value: &Reply| match value {
        Reply::Int(0..) if is_time(name) => Reply::Int(0),
        value => without_times(value),
    };
    match reply {
        Reply::Map(pairs) => {
            let pairs = pairs.iter().map(|(name, value)| (name.clone(), value_of(name, value)));
            Reply::Map(pairs.collect())
        }
        Reply::Array(items) => match items.as_slice() {
            // A pending entry: ID, optional consumer, time and delivery count.
            [id @ Reply::Bulk(_), consumer @ .., Reply::Int(_), Reply::Int(count)]
                if consumer.len() < 2 =>
            {
                Reply::Array([std::slice::from_ref(id), consumer, &[Reply::Int(*count)]].concat())
            }
            items => {
                let names = std::iter::once(&Reply::Null).chain(items);
                Reply::Array(names.zip(items).map(|(name, item)| value_of(name, item)).collect())
            }
        },
        other => other.clone(),
    }
}

fn within_tolerance(ours: &Reply, theirs: &Reply) -> bool {
    match (ours, theirs) {
        (Reply::Int(ours), Reply::Int(theirs)) => {
            *ours > 0 && *theirs > 0 && ours.abs_diff(*theirs) <= TTL_TOLERANCE_MS as u64
        }
        (Reply::Array(ours), Reply::Array(theirs)) => {
            ours.len() == theirs.len()
                && ours
                    .iter()
                    .zip(theirs)
                    .all(|(ours, theirs)| ours == theirs || within_tolerance(ours, theirs))
        }
        _ => false,
    }
}
