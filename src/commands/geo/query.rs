//! The search that the `GEOSEARCH` and `GEORADIUS` commands share.

use std::cmp::Ordering;

use tsubame_base::Identity;
use tsubame_base::protocol::{Args, Reply};
use tsubame_storage::keyspace::{Change, KeyEvent, Obj};
use tsubame_types::geo::{GeoPoint, SearchArea};
use tsubame_types::listpack::Value;
use tsubame_types::zset::{Limits, ScoreBound, Zset};

use super::area::AreaArgs;
use super::{write_distance, write_point};
use crate::commands::cost::{PROBE_STEPS, offload_if_expensive};
use crate::commands::sorted_set::{limits, sorted, write_member};
use crate::commands::{CommandError, CommandResult, Cx, int_arg};

/// The syntax in which a command specifies its search area.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SearchForm {
    /// `longitude latitude radius unit`.
    Radius,
    /// `member radius unit`.
    RadiusByMember,
    /// Named options. In `GEOSEARCHSTORE`, the destination key precedes the source key.
    GeoSearch,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SortOrder {
    Ascending,
    Descending,
}

/// The options that control the result of a search.
#[derive(Debug, Default)]
struct SearchOptions<'a> {
    with_distance: bool,
    with_hash: bool,
    with_coord: bool,
    order: Option<SortOrder>,
    count: Option<usize>,
    /// Stops at the first `count` matches instead of finding the nearest.
    any: bool,
    store: Option<&'a [u8]>,
    /// Stores distances instead of geohash scores.
    store_distances: bool,
}

impl<'a> SearchOptions<'a> {
    /// Parses the option at `index` and returns the number of arguments consumed, including its
    /// name. Returns `None` if it is not a result option.
    fn parse_option(
        &mut self,
        args: &Args<'a>,
        index: usize,
        (form, can_store): (SearchForm, bool),
    ) -> Result<Option<usize>, CommandError> {
        let has_value = index + 1 < args.len();
        let option = args.at(index).to_ascii_lowercase();
        match option.as_slice() {
            b"withdist" => self.with_distance = true,
            b"withhash" => self.with_hash = true,
            b"withcoord" => self.with_coord = true,
            b"any" => self.any = true,
            b"asc" => self.order = Some(SortOrder::Ascending),
            b"desc" => self.order = Some(SortOrder::Descending),
            b"storedist" if can_store && form == SearchForm::GeoSearch => {
                self.store_distances = true
            }
            b"store" | b"storedist" if can_store && has_value && form != SearchForm::GeoSearch => {
                self.store = Some(args.at(index + 1));
                self.store_distances = option == b"storedist";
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

    /// Returns the members within the area, sorted and limited as requested.
    fn find<'s>(
        &self,
        set: &'s Zset,
        area: &SearchArea,
        can_offload: bool,
    ) -> Result<Vec<GeoMatch<'s>>, CommandError> {
        let bounding_box = area.bounding_box();
        let limit = self.count.filter(|_| self.any).unwrap_or(usize::MAX);
        let ranks =
            |(from, to)| set.score_range(ScoreBound::inclusive(from), ScoreBound::exclusive(to));
        // With `ANY`, the first cell often suffices.
        let cells = || area.score_ranges().map(ranks);
        let mut found = Vec::new();
        for (examined, (member, score)) in cells().flat_map(|cell| set.iter(cell)).enumerate() {
            if examined == PROBE_STEPS {
                offload_if_expensive(
                    cells().map(|cell| cell.len()).sum::<usize>() / 2,
                    can_offload,
                )?;
            }
            if !bounding_box.may_contain(score) {
                continue;
            }
            let point = GeoPoint::from_score(score);
            let Some(distance) = area.distance_within(point) else { continue };
            found.push(GeoMatch { member, score, point, distance, sequence: 0 });
            if found.len() == limit {
                break;
            }
        }
        let count = self.count.unwrap_or(usize::MAX);
        // `COUNT` without `ANY` implies ascending order.
        let implied = self.count.filter(|_| !self.any).map(|_| SortOrder::Ascending);
        if let Some(order) = self.order.or(implied) {
            found.iter_mut().enumerate().for_each(|(sequence, found)| found.sequence = sequence);
            let compare = |a: &GeoMatch<'_>, b: &GeoMatch<'_>| a.compare(b, order);
            if count < found.len() {
                // Select the first `count` matches, so that the rest need not be sorted.
                found.select_nth_unstable_by(count - 1, compare);
                found.truncate(count);
            }
            found.sort_unstable_by(compare);
        }
        found.truncate(count);
        Ok(found)
    }

    fn write_reply(
        &self,
        reply: &mut Reply<'_>,
        identity: Identity,
        found: &[GeoMatch<'_>],
        unit_m: f64,
    ) {
        let details = [self.with_distance, self.with_hash, self.with_coord];
        let details = details.into_iter().filter(|is_requested| *is_requested).count();
        reply.array(found.len());
        for found in found {
            if details > 0 {
                reply.array(1 + details);
            }
            write_member(reply, found.member);
            if self.with_distance {
                write_distance(reply, found.distance / unit_m);
            }
            if self.with_hash {
                reply.int(found.score as i64);
            }
            if self.with_coord {
                write_point(reply, identity, found.point);
            }
        }
    }

    fn to_zset(&self, found: &[GeoMatch<'_>], unit_m: f64, limits: Limits) -> Zset {
        let entry = |found: &GeoMatch<'_>| {
            let score = if self.store_distances { found.distance / unit_m } else { found.score };
            (found.member.to_vec(), score)
        };
        let mut entries = sorted(found.iter().map(entry).collect());
        // The cells of a very large area can overlap.
        entries.dedup();
        Zset::from_sorted(&entries, limits)
    }
}

/// A member that is within the search area.
#[derive(Debug)]
struct GeoMatch<'s> {
    member: Value<'s>,
    score: f64,
    point: GeoPoint,
    /// Distance from the center in meters.
    distance: f64,
    /// Order of discovery. It breaks ties between equal distances, which makes the sort stable.
    sequence: usize,
}

impl GeoMatch<'_> {
    fn compare(&self, other: &Self, order: SortOrder) -> Ordering {
        let by_distance = self.distance.total_cmp(&other.distance);
        let by_distance = match order {
            SortOrder::Ascending => by_distance,
            SortOrder::Descending => by_distance.reverse(),
        };
        by_distance.then(self.sequence.cmp(&other.sequence))
    }
}

/// Executes a search command. Errors are reported in the same order as in Redis and Valkey: the
/// type of the key is checked first, and a center member is looked up while the options are parsed.
pub(super) fn search(cx: &mut Cx<'_>, args: &Args<'_>, form: SearchForm) -> CommandResult {
    let (can_store, limits) = (cx.spec.is_write(), limits(cx));
    let (identity, syntax) = (cx.identity(), cx.float_syntax());
    let source = if can_store && form == SearchForm::GeoSearch { 2 } else { 1 };
    let key = cx.ks.key(args.at(source));
    let set = cx.ks.read::<Zset>(&key)?;
    let (mut area_args, mut options) = (AreaArgs::new(identity, syntax), SearchOptions::default());
    let mut index = match form {
        SearchForm::Radius => {
            area_args.parse_center_point(args, 2)?;
            area_args.parse_circle(args, 4)?;
            6
        }
        SearchForm::RadiusByMember => {
            // The radius is not validated if the key does not exist.
            if set.is_some() {
                area_args.parse_center_member(args.at(2), set)?;
                area_args.parse_circle(args, 3)?;
            }
            5
        }
        SearchForm::GeoSearch => {
            options.store = (source == 2).then(|| args.at(1));
            source + 1
        }
    };
    while index < args.len() {
        index += match options.parse_option(args, index, (form, can_store))? {
            Some(consumed) => consumed,
            None if form == SearchForm::GeoSearch => {
                area_args.parse_option(args, index, set)?.ok_or(CommandError::Syntax)?
            }
            None => return Err(CommandError::Syntax),
        };
    }
    if options.store.is_some() && (options.with_distance || options.with_hash || options.with_coord)
    {
        return Err(CommandError::err(match form {
            SearchForm::GeoSearch => {
                "GEOSEARCHSTORE is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            }
            _ => {
                "STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            }
        }));
    }
    if form == SearchForm::GeoSearch {
        area_args.check_complete(args.at(0))?;
    }
    if options.any && options.count.is_none() {
        return Err(CommandError::err("the ANY argument requires COUNT argument"));
    }
    let unit_m = area_args.unit_m;
    let found = match (set, area_args.into_area()) {
        (Some(set), Some(area)) => options.find(set, &area, cx.can_offload)?,
        _ => Vec::new(),
    };
    let Some(destination) = options.store else {
        options.write_reply(&mut cx.reply, identity, &found, unit_m);
        return Ok(());
    };
    let (result, len) = (options.to_zset(&found, unit_m, limits), found.len());
    let destination = cx.ks.key(destination);
    if len > 0 {
        let event = if form == SearchForm::GeoSearch {
            KeyEvent::Geosearchstore
        } else {
            KeyEvent::Georadiusstore
        };
        cx.ks.set_obj(&destination, Obj::Zset(result));
        cx.ks.record(&destination, Change::new(event, len));
    } else {
        cx.ks.delete(&destination);
    }
    cx.reply.len_int(len);
    Ok(())
}
