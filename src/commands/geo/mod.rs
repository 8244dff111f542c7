//! Geospatial commands. Coordinates are stored as the scores of a sorted set.

mod add;
mod area;
mod query;
mod radius;
mod read;
mod search;

use tsubame_base::Identity;
use tsubame_base::protocol::{Args, Reply};
use tsubame_types::double::{format_double, parse_double_as};
use tsubame_types::geo::GeoPoint;
use tsubame_types::long_double::LongDouble;

use super::{Arg, CommandError, CommandSpec};

pub(super) static COMMANDS: &[&[&CommandSpec]] =
    &[add::COMMANDS, radius::COMMANDS, read::COMMANDS, search::COMMANDS];

pub(super) const UNIT: Arg = Arg::one_of(
    "unit",
    &[
        Arg::pure_token("m", "M"),
        Arg::pure_token("km", "KM"),
        Arg::pure_token("ft", "FT"),
        Arg::pure_token("mi", "MI"),
    ],
);

/// Parses a distance unit and returns its length in meters.
fn parse_unit(text: &[u8]) -> Result<f64, CommandError> {
    match text.to_ascii_lowercase().as_slice() {
        b"m" => Ok(1.0),
        b"km" => Ok(1000.0),
        b"ft" => Ok(0.3048),
        b"mi" => Ok(1609.34),
        _ => Err(CommandError::err("unsupported unit provided. please use M, KM, FT, MI")),
    }
}

/// Parses the longitude and latitude at `index` and `index + 1`.
fn parse_point(syntax: Identity, args: &Args<'_>, index: usize) -> Result<GeoPoint, CommandError> {
    let degrees = |at| parse_double_as(syntax, args.at(at)).ok_or(CommandError::NotFloat);
    let point = GeoPoint { longitude: degrees(index)?, latitude: degrees(index + 1)? };
    if !point.is_valid() {
        let GeoPoint { longitude, latitude } = point;
        let text = format!("invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        return Err(CommandError::text(text));
    }
    Ok(point)
}

/// Writes a position. Redis uses the shortest form of a double, and Valkey up to 17 decimals.
fn write_point(reply: &mut Reply<'_>, identity: Identity, point: GeoPoint) {
    reply.array(2);
    for degrees in [point.longitude, point.latitude] {
        match identity {
            Identity::Redis => reply.double_text(format_double(degrees).as_bytes()),
            Identity::Valkey => {
                reply.double_text(LongDouble::from_f64(degrees).to_text().as_bytes())
            }
        }
    }
}

/// Writes a distance with four decimal places. It is a bulk string even in RESP3.
fn write_distance(reply: &mut Reply<'_>, distance: f64) {
    let scaled = (distance * 10_000.0).round_ties_even() as u64;
    reply.bulk_str(&format!("{}.{:04}", scaled / 10_000, scaled % 10_000));
}
