//! The functions of expressions. Times are Unix seconds in UTC.

use std::borrow::Cow;
use std::fmt::Write;
use std::ops::RangeInclusive;

use chrono::format::{Parsed, StrftimeItems};
use chrono::{DateTime, Datelike, NaiveDate, Utc};

use super::number;
use crate::error::{invalid, shown};
use crate::geo::Point;
use crate::text::lowercase;
use crate::{Error, Value};

/// The longest string that `format` builds, and the most items that `split` returns.
const FORMATTED_BYTES_MAX: usize = 16 << 20;
const SPLIT_ITEMS_MAX: usize = 1 << 16;

const DEFAULT_TIME_FORMAT: &[u8] = b"%FT%TZ";

#[derive(Debug, Clone, Copy)]
pub(super) enum Function {
    /// Evaluates only one of its branches.
    Case,
    /// The parser adds the list of all terms as its first argument.
    MatchedTerms,
    /// Its result is NaN for a string that is not a number.
    Math(fn(f64) -> f64),
    /// Its result is null for anything that is not a time.
    Time(fn(DateTime<Utc>) -> i64),
    /// Its result is null if an argument is null or a list.
    Strict(fn(&[Value]) -> Result<Value, Error>),
    /// The same, but a list is an error.
    Scalar(fn(&[Value]) -> Result<Value, Error>),
    Any(fn(&[Value]) -> Result<Value, Error>),
}

impl Function {
    pub(super) fn find(name: &[u8], argument_count: usize) -> Result<Self, Error> {
        let unknown = || invalid!("Unknown function name '{}'", shown(name));
        let (function, counts) = Self::with_name(&name.to_ascii_lowercase()).ok_or_else(unknown)?;
        match counts.contains(&argument_count) {
            true => Ok(function),
            false => Err(invalid!("Invalid number of arguments for function '{}'", shown(name))),
        }
    }

    fn with_name(name: &[u8]) -> Option<(Self, RangeInclusive<usize>)> {
        let function = match name {
            b"abs" => Self::Math(f64::abs),
            b"ceil" => Self::Math(f64::ceil),
            b"exp" => Self::Math(f64::exp),
            b"floor" => Self::Math(f64::floor),
            b"log" => Self::Math(f64::ln),
            b"log2" => Self::Math(f64::log2),
            b"sqrt" => Self::Math(f64::sqrt),
            b"minute" => Self::Time(|time| round_down(time, 60)),
            b"hour" => Self::Time(|time| round_down(time, 3600)),
            b"day" => Self::Time(|time| round_down(time, 86_400)),
            b"month" => {
                Self::Time(|time| round_down(time, 86_400) - 86_400 * i64::from(time.day0()))
            }
            b"dayofweek" => Self::Time(|time| time.weekday().num_days_from_sunday().into()),
            b"dayofmonth" => Self::Time(|time| time.day().into()),
            b"dayofyear" => Self::Time(|time| time.ordinal0().into()),
            b"monthofyear" => Self::Time(|time| time.month0().into()),
            b"year" => Self::Time(|time| time.year().into()),
            b"exists" => Self::Any(|it| Ok(Value::boolean(it[0] != Value::Null))),
            b"lower" => Self::Strict(|it| Ok(Value::text(&lowercase(text(&it[0]))))),
            b"upper" => Self::Strict(upper),
            b"strlen" => Self::Scalar(|it| Ok(Value::Number(text(&it[0]).len() as f64))),
            b"to_number" => Self::Scalar(|it| number(&it[0]).map(Value::Number)),
            b"to_str" => Self::Strict(|it| Ok(Value::text(&text(&it[0])))),
            b"case" => return Some((Self::Case, 3..=3)),
            b"contains" => return Some((Self::Scalar(contains), 2..=2)),
            b"format" => return Some((Self::Any(format), 1..=usize::MAX)),
            b"geodistance" => return Some((Self::Strict(geodistance), 2..=4)),
            b"matched_terms" => return Some((Self::MatchedTerms, 0..=1)),
            b"parsetime" => return Some((Self::Scalar(parse_time), 2..=2)),
            b"split" => return Some((Self::Scalar(split), 1..=3)),
            b"startswith" => return Some((Self::Scalar(starts_with), 2..=2)),
            b"substr" => return Some((Self::Scalar(substring), 3..=3)),
            b"timefmt" => return Some((Self::Strict(format_time), 1..=2)),
            _ => return None,
        };
        Some((function, 1..=1))
    }

    pub(super) fn call(self, arguments: &[Value]) -> Result<Value, Error> {
        let has_list = || arguments.iter().any(|it| matches!(it, Value::List(_)));
        match self {
            Self::Case => unreachable!("the caller evaluates the branches"),
            Self::Any(function) => function(arguments),
            _ if arguments.iter().any(Value::is_null) => Ok(Value::Null),
            Self::MatchedTerms => matched_terms(arguments),
            Self::Strict(_) if has_list() => Ok(Value::Null),
            Self::Scalar(_) if has_list() => {
                Err(invalid!("Invalid type: the function takes a string or a number, not a list"))
            }
            Self::Strict(function) | Self::Scalar(function) => function(arguments),
            Self::Math(function) => {
                Ok(Value::Number(arguments[0].to_number().map_or(f64::NAN, function)))
            }
            Self::Time(function) => {
                Ok(time(&arguments[0]).map_or(Value::Null, |it| Value::Number(function(it) as f64)))
            }
        }
    }
}

fn text(value: &Value) -> Cow<'_, [u8]> {
    value.scalar().to_text().unwrap_or_default()
}

fn time(value: &Value) -> Option<DateTime<Utc>> {
    DateTime::from_timestamp(value.to_number().filter(|it| *it >= 0.0)? as i64, 0)
}

fn round_down(time: DateTime<Utc>, seconds: i64) -> i64 {
    time.timestamp() / seconds * seconds
}

/// Takes a list, and optionally the most items to return. 0 means all.
fn matched_terms(arguments: &[Value]) -> Result<Value, Error> {
    let count = arguments.get(1).map(number).transpose()?.filter(|it| *it >= 1.0);
    Ok(match &arguments[0] {
        Value::List(terms) if !terms.is_empty() => Value::List(
            terms.iter().take(count.map_or(usize::MAX, |it| it as usize)).cloned().collect(),
        ),
        _ => Value::Null,
    })
}

fn upper(arguments: &[Value]) -> Result<Value, Error> {
    let text = text(&arguments[0]);
    let upper = str::from_utf8(&text).map(|it| it.to_uppercase().into_bytes());
    Ok(Value::text(&upper.unwrap_or_else(|_| text.to_ascii_uppercase())))
}

fn starts_with(arguments: &[Value]) -> Result<Value, Error> {
    Ok(Value::boolean(text(&arguments[0]).starts_with(&text(&arguments[1]))))
}

/// Counts the occurrences, including those that overlap, by Knuth, Morris and Pratt.
fn contains(arguments: &[Value]) -> Result<Value, Error> {
    let (haystack, needle) = (text(&arguments[0]), text(&arguments[1]));
    if needle.is_empty() {
        return Ok(Value::Number(haystack.len() as f64 + 1.0));
    }
    let advance = |borders: &[usize], mut len: usize, byte: u8| {
        while len > 0 && needle.get(len) != Some(&byte) {
            len = borders[len - 1];
        }
        len + usize::from(needle[len] == byte)
    };
    let mut borders = vec![0];
    for byte in &needle[1..] {
        borders.push(advance(&borders, borders[borders.len() - 1], *byte));
    }
    let lens = haystack.iter().scan(0, |len, byte| {
        *len = advance(&borders, *len, *byte);
        Some(*len)
    });
    Ok(Value::Number(lens.filter(|len| *len == needle.len()).count() as f64))
}

/// A negative offset counts from the end. A count of -1 takes the rest, and a lower one leaves off
/// that many bytes.
fn substring(arguments: &[Value]) -> Result<Value, Error> {
    let (text, offset, count) =
        (text(&arguments[0]), number(&arguments[1])?, number(&arguments[2])?);
    let start = if offset < 0.0 { text.len() as f64 + offset.trunc() } else { offset };
    let rest = &text[(start as usize).min(text.len())..];
    let len = match count as i64 {
        -1 => rest.len(),
        count @ ..0 => rest.len().saturating_sub(count.unsigned_abs() as usize),
        count => rest.len().min(count as usize),
    };
    Ok(Value::text(&rest[..len]))
}

fn split(arguments: &[Value]) -> Result<Value, Error> {
    let byte_set = |index: usize, default: u8| {
        let mut set = [false; 256];
        let bytes = arguments.get(index).map_or_else(|| vec![default].into(), text);
        bytes.iter().for_each(|byte| set[usize::from(*byte)] = true);
        move |byte: &u8| set[usize::from(*byte)]
    };
    let (text, is_separator, is_stripped) =
        (text(&arguments[0]), byte_set(1, b','), byte_set(2, b' '));
    let pieces = text.split(is_separator).filter_map(|piece| {
        let first = piece.iter().position(|byte| !is_stripped(byte))?;
        Some(Value::text(&piece[first..=piece.iter().rposition(|byte| !is_stripped(byte))?]))
    });
    let items: Vec<Value> = pieces.take(SPLIT_ITEMS_MAX + 1).collect();
    match items.len() {
        ..=SPLIT_ITEMS_MAX => Ok(Value::List(items.into())),
        _ => Err(invalid!("split() is limited to {SPLIT_ITEMS_MAX} items")),
    }
}

fn format(arguments: &[Value]) -> Result<Value, Error> {
    let (template, mut values, mut out) = (text(&arguments[0]), arguments[1..].iter(), Vec::new());
    let mut bytes = template.iter();
    while let Some(byte) = bytes.next() {
        match (*byte == b'%').then(|| bytes.next()) {
            None | Some(Some(b'%')) => out.push(*byte),
            Some(Some(b's')) => {
                let value =
                    values.next().ok_or_else(|| invalid!("Not enough arguments for format"))?;
                out.extend_from_slice(&value.scalar().to_text().unwrap_or(b"(null)".into()));
            }
            Some(Some(_)) => return Err(invalid!("Unknown format specifier passed")),
            Some(None) => return Err(invalid!("Bad format string!")),
        }
        if out.len() > FORMATTED_BYTES_MAX {
            return Err(invalid!("format() is limited to {FORMATTED_BYTES_MAX} bytes"));
        }
    }
    Ok(Value::text(&out))
}

/// Takes two points, each as a string or as a longitude and a latitude. Returns meters.
fn geodistance(mut arguments: &[Value]) -> Result<Value, Error> {
    let mut point = || {
        let first = arguments.split_off_first()?;
        match first.to_number() {
            Some(longitude) => Point::new(longitude, arguments.split_off_first()?.to_number()?),
            None => Point::parse(&text(first)),
        }
    };
    let distance_m = point().zip(point()).map(|(a, b)| a.distance_m(b));
    Ok(Value::Number(distance_m.map_or(f64::NAN, |it| (it * 100.0).round() / 100.0)))
}

fn format_time(arguments: &[Value]) -> Result<Value, Error> {
    let (format, mut out) =
        (arguments.get(1).map_or(DEFAULT_TIME_FORMAT.into(), text), String::new());
    let format = str::from_utf8(&format).ok().filter(|it| it.len() <= 1024);
    // Unlike the other functions, this one accepts times before 1970.
    let seconds = arguments[0].to_number().filter(|it| !it.is_nan());
    let time = seconds.and_then(|it| DateTime::from_timestamp(it as i64, 0));
    let written = time.zip(format).map(|(time, it)| write!(out, "{}", time.format(it)));
    Ok(if written == Some(Ok(())) { Value::text(out.as_bytes()) } else { Value::Null })
}

/// Parts of the date that the format lacks are those of 1 January 1970, and of the time, 0.
fn parse_time(arguments: &[Value]) -> Result<Value, Error> {
    let (input, format, mut parsed) = (text(&arguments[0]), text(&arguments[1]), Parsed::new());
    let mut seconds = || {
        let items = StrftimeItems::new(str::from_utf8(&format).ok()?);
        chrono::format::parse_and_remainder(&mut parsed, str::from_utf8(&input).ok()?, items)
            .ok()?;
        if let Some(timestamp) = parsed.timestamp() {
            return Some(timestamp);
        }
        let date = parsed.to_naive_date().ok().or_else(|| {
            let (month, day) = (parsed.month().unwrap_or(1), parsed.day().unwrap_or(1));
            NaiveDate::from_ymd_opt(parsed.year().unwrap_or(1970), month, day)
        })?;
        let hour = 12 * parsed.hour_div_12().unwrap_or(0) + parsed.hour_mod_12().unwrap_or(0);
        let (minute, second) = (parsed.minute().unwrap_or(0), parsed.second().unwrap_or(0));
        let local = date.and_hms_opt(hour, minute, second)?.and_utc().timestamp();
        Some(local - i64::from(parsed.offset().unwrap_or(0)))
    };
    Ok(seconds().map_or(Value::Null, |it| Value::Number(it as f64)))
}
