//! A search for places: what GEOSEARCH and GEORADIUS have in common.

use std::cmp::Ordering;

use smallvec::SmallVec;

use super::area::Wanted;
use super::{write_distance, write_place};
use crate::commands::sorted_set::{limits, write_member};
use crate::commands::weight::{TRIED, weigh};
use crate::commands::{CommandError, CommandResult, Cx, int_arg};
use crate::keyspace::{NotifyClass, Obj};
use crate::protocol::{Args, Reply};
use crate::types::geo::{Area, Place};
use crate::types::listpack::Value;
use crate::types::zset::{Limits, ScoreBound, Zset};

/// How a command says where to look.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// `longitude latitude radius unit`.
    AroundPlace,
    /// `member radius unit`.
    AroundMember,
    /// By options. Who stores names the destination before the source.
    ByOptions,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    Nearest,
    Farthest,
}

/// What is wanted of the members that are found.
#[derive(Debug, Default)]
struct Options<'a> {
    with_distance: bool,
    with_score: bool,
    with_place: bool,
    order: Option<Order>,
    count: Option<usize>,
    /// The first that are found will do.
    any: bool,
    store: Option<&'a [u8]>,
    /// What is stored are distances.
    store_distances: bool,
}

impl<'a> Options<'a> {
    /// Takes the option at `index`, if it is one of these, and answers how many arguments it has with its
    /// name.
    fn take(
        &mut self,
        args: &Args<'a>,
        index: usize,
        (form, may_store): (Form, bool),
    ) -> Result<Option<usize>, CommandError> {
        let has_value = index + 1 < args.len();
        let word = args.at(index).to_ascii_lowercase();
        match word.as_slice() {
            b"withdist" => self.with_distance = true,
            b"withhash" => self.with_score = true,
            b"withcoord" => self.with_place = true,
            b"any" => self.any = true,
            b"asc" => self.order = Some(Order::Nearest),
            b"desc" => self.order = Some(Order::Farthest),
            b"storedist" if may_store && form == Form::ByOptions => self.store_distances = true,
            b"store" | b"storedist" if may_store && has_value && form != Form::ByOptions => {
                self.store = Some(args.at(index + 1));
                self.store_distances = word == b"storedist";
                return Ok(Some(2));
            }
            b"count" if has_value => {
                let count = usize::try_from(int_arg(args, index + 1)?).unwrap_or(0);
                if count == 0 {
                    return Err(CommandError::err("COUNT must be > 0"));
                }
                self.count = Some(count);
                return Ok(Some(2));
            }
            _ => return Ok(None),
        }
        Ok(Some(1))
    }

    /// The members of the area, as many as are wanted and in the order that is.
    fn find<'s>(
        &self,
        set: &'s Zset,
        area: &Area,
        can_wait: bool,
    ) -> Result<Vec<Found<'s>>, CommandError> {
        let frame = area.frame();
        let enough = self.count.filter(|_| self.any).unwrap_or(usize::MAX);
        let ranks =
            |(from, to)| set.score_range(ScoreBound::inclusive(from), ScoreBound::exclusive(to));
        let cells: SmallVec<[_; 9]> = area.scores().map(ranks).collect();
        let mut found = Vec::new();
        for (tried, (member, score)) in
            cells.iter().flat_map(|cell| set.iter(cell.clone())).enumerate()
        {
            if tried == TRIED {
                weigh(cells.iter().map(|cell| cell.len()).sum::<usize>() / 2, can_wait)?;
            }
            if !frame.may_hold(score) {
                continue;
            }
            let place = Place::of_score(score);
            let Some(distance) = area.distance_within(place) else { continue };
            found.push(Found { member, score, place, distance, rank: 0 });
            if found.len() == enough {
                break;
            }
        }
        let count = self.count.unwrap_or(usize::MAX);
        // A count means the nearest ones, unless any will do.
        let implied = self.count.filter(|_| !self.any).map(|_| Order::Nearest);
        if let Some(order) = self.order.or(implied) {
            found.iter_mut().enumerate().for_each(|(rank, found)| found.rank = rank);
            let compare = |a: &Found<'_>, b: &Found<'_>| a.compare(b, order);
            if count < found.len() {
                // The others need not be sorted.
                found.select_nth_unstable_by(count - 1, compare);
                found.truncate(count);
            }
            found.sort_unstable_by(compare);
        }
        found.truncate(count);
        Ok(found)
    }

    fn write(&self, reply: &mut Reply<'_>, found: &[Found<'_>], unit_m: f64) {
        let details = [self.with_distance, self.with_score, self.with_place];
        let details = details.into_iter().filter(|is_wanted| *is_wanted).count();
        reply.array(found.len());
        for found in found {
            if details > 0 {
                reply.array(1 + details);
            }
            write_member(reply, found.member);
            if self.with_distance {
                write_distance(reply, found.distance / unit_m);
            }
            if self.with_score {
                reply.int(found.score as i64);
            }
            if self.with_place {
                write_place(reply, found.place);
            }
        }
    }

    fn collect(&self, found: &[Found<'_>], unit_m: f64, limits: Limits) -> Zset {
        let longest = found.iter().map(|found| found.member.len()).max().unwrap_or(0);
        let mut result = Zset::with_expected(found.len(), longest, limits);
        for found in found {
            let distance = found.distance / unit_m;
            let score = if self.store_distances { distance } else { found.score };
            result.insert(score, found.member.bytes(&mut itoa::Buffer::new()), limits);
        }
        result
    }
}

/// A member that lies in the area.
#[derive(Debug)]
struct Found<'s> {
    member: Value<'s>,
    score: f64,
    place: Place,
    /// Metres from the centre.
    distance: f64,
    /// When it was found: of equal distances the first stays the first.
    rank: usize,
}

impl Found<'_> {
    fn compare(&self, other: &Self, order: Order) -> Ordering {
        let by_distance = self.distance.total_cmp(&other.distance);
        let by_distance = match order {
            Order::Nearest => by_distance,
            Order::Farthest => by_distance.reverse(),
        };
        by_distance.then(self.rank.cmp(&other.rank))
    }
}

/// Runs a command that searches. Its errors come in the peers' order: the sorted set is looked at first, and a
/// member while the options are read.
pub(super) fn search(cx: &mut Cx<'_>, args: &Args<'_>, form: Form) -> CommandResult {
    let (may_store, limits) = (cx.spec.is_write(), limits(cx));
    let source = if may_store && form == Form::ByOptions { 2 } else { 1 };
    let key = cx.ks.key(args.at(source));
    let set = cx.ks.read::<Zset>(&key)?;
    let (mut wanted, mut options) = (Wanted::new(), Options::default());
    let mut index = match form {
        Form::AroundPlace => {
            wanted.take_place(args, 2)?;
            wanted.take_circle(args, 4)?;
            6
        }
        Form::AroundMember => {
            // Without a sorted set nobody looks at the radius.
            if set.is_some() {
                wanted.take_member(args.at(2), set)?;
                wanted.take_circle(args, 3)?;
            }
            5
        }
        Form::ByOptions => {
            options.store = (source == 2).then(|| args.at(1));
            source + 1
        }
    };
    while index < args.len() {
        index += match options.take(args, index, (form, may_store))? {
            Some(taken) => taken,
            None if form == Form::ByOptions => {
                wanted.take_option(args, index, set)?.ok_or(CommandError::Syntax)?
            }
            None => return Err(CommandError::Syntax),
        };
    }
    if options.store.is_some()
        && (options.with_distance || options.with_score || options.with_place)
    {
        return Err(CommandError::err(match form {
            Form::ByOptions => {
                "GEOSEARCHSTORE is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            }
            _ => {
                "STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            }
        }));
    }
    if form == Form::ByOptions {
        wanted.check(args.at(0))?;
    }
    if options.any && options.count.is_none() {
        return Err(CommandError::err("the ANY argument requires COUNT argument"));
    }
    let unit_m = wanted.unit_m;
    let found = match (set, wanted.area()) {
        (Some(set), Some(area)) => options.find(set, &area, cx.can_go_apart)?,
        _ => Vec::new(),
    };
    let Some(destination) = options.store else {
        options.write(&mut cx.reply, &found, unit_m);
        return Ok(());
    };
    let (result, len) = (options.collect(&found, unit_m, limits), found.len());
    let destination = cx.ks.key(destination);
    if len > 0 {
        let event = if form == Form::ByOptions { "geosearchstore" } else { "georadiusstore" };
        cx.ks.set_obj(&destination, Obj::Zset(result));
        cx.ks.changed(&destination, NotifyClass::ZSET, event, len);
    } else {
        cx.ks.delete(&destination);
    }
    cx.reply.len_int(len);
    Ok(())
}
