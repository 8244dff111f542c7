//! The values in results and expressions.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// A clone shares its contents.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub enum Value {
    #[default]
    Null,
    /// A computed number. It is shown with 12 significant digits.
    Number(f64),
    /// A number from a document. It is shown with all its digits.
    Exact(f64),
    Text(Arc<[u8]>),
    List(#[serde(deserialize_with = "crate::wire::nested")] Arc<[Value]>),
    /// The values that a JSONPath selects: the first one, and the text of an array of all.
    Json(#[serde(deserialize_with = "crate::wire::nested")] Arc<(Value, Vec<u8>)>),
}

impl Value {
    pub(crate) fn text(bytes: &[u8]) -> Self {
        Self::Text(bytes.into())
    }

    pub(crate) fn boolean(is_true: bool) -> Self {
        Self::Number(u8::from(is_true).into())
    }

    /// Returns the text that a reply shows, or `None` for null and for a list.
    pub fn to_text(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            Self::Null | Self::List(_) => None,
            Self::Number(number) => Some(format_number(*number, 12).into_bytes().into()),
            Self::Exact(number) => Some(format_exact(*number).into_bytes().into()),
            Self::Text(text) => Some(Cow::Borrowed(text)),
            Self::Json(json) => Some(Cow::Borrowed(&json.1)),
        }
    }

    /// Returns the value that expressions and reducers see.
    pub fn scalar(&self) -> &Self {
        if let Self::Json(json) = self { &json.0 } else { self }
    }

    /// Returns a number, without converting text.
    pub fn as_number(&self) -> Option<f64> {
        match self.scalar() {
            Self::Number(number) | Self::Exact(number) => Some(*number),
            _ => None,
        }
    }

    #[inline]
    pub(crate) fn to_number(&self) -> Option<f64> {
        match self.scalar() {
            // As in Redis.
            Self::Text(text) if text.is_empty() => Some(0.0),
            Self::Text(text) => parse_number(text),
            other => other.as_number(),
        }
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(self.scalar(), Self::Null)
    }

    pub(crate) fn is_true(&self) -> bool {
        match self.scalar() {
            Self::Text(text) => !text.is_empty(),
            Self::List(items) => !items.is_empty(),
            other => other.as_number().is_some_and(|number| number != 0.0),
        }
    }

    /// A total order: null, then numbers, text and lists.
    pub(crate) fn compare(&self, other: &Self) -> Ordering {
        let rank = |value: &Self| match value {
            Self::Number(_) | Self::Exact(_) => 1,
            Self::Text(_) => 2,
            Self::List(_) => 3,
            Self::Null | Self::Json(_) => 0,
        };
        match (self.scalar(), other.scalar()) {
            (Self::Text(a), Self::Text(b)) => a.cmp(b),
            (Self::List(a), Self::List(b)) => {
                let mut pairs = a.iter().zip(b.iter()).map(|(a, b)| a.compare(b));
                pairs.find(|it| it.is_ne()).unwrap_or(a.len().cmp(&b.len()))
            }
            (a, b) => match (a.as_number(), b.as_number()) {
                (Some(a), Some(b)) => compare_numbers(a, b),
                _ => rank(a).cmp(&rank(b)),
            },
        }
    }

    /// Appends bytes that are the same for two values exactly if they belong to one group.
    pub(crate) fn append_identity(&self, out: &mut Vec<u8>) {
        let mut header = |tag: u8, word: u64| {
            out.push(tag);
            out.extend_from_slice(&word.to_le_bytes());
        };
        match self {
            Self::Null => header(0, 0),
            Self::Number(number) | Self::Exact(number) if number.is_nan() => header(0, 1),
            Self::Number(number) | Self::Exact(number) => header(1, (number + 0.0).to_bits()),
            Self::Text(text) => append_text_identity(text, out),
            Self::Json(json) => append_text_identity(&json.1, out),
            Self::List(items) => {
                header(3, items.len() as u64);
                items.iter().for_each(|item| item.append_identity(out));
            }
        }
    }

    /// Returns the approximate size, as if nothing were shared.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Null | Self::Number(_) | Self::Exact(_) => 0,
                Self::Text(text) => 16 + text.len(),
                Self::List(items) => 16 + items.iter().map(Self::bytes).sum::<usize>(),
                Self::Json(json) => 40 + json.0.bytes() + json.1.len(),
            }
    }
}

/// Like [`Value::append_identity`], for a text.
#[inline]
pub(crate) fn append_text_identity(text: &[u8], out: &mut Vec<u8>) {
    out.push(2);
    out.extend_from_slice(&(text.len() as u64).to_le_bytes());
    out.extend_from_slice(text);
}

/// A total order in which both zeros are equal, and NaN is last.
#[inline]
pub(crate) fn compare_numbers(a: f64, b: f64) -> Ordering {
    a.partial_cmp(&b).unwrap_or_else(|| a.is_nan().cmp(&b.is_nan()))
}

/// Parses a decimal number or an infinity. Leading spaces are allowed, as in C.
pub(crate) fn parse_number(text: &[u8]) -> Option<f64> {
    str::from_utf8(text.trim_ascii_start()).ok()?.parse().ok().filter(|it: &f64| !it.is_nan())
}

/// Formats a whole number below 2^63 in full, and any other like `%.{digits}g` in C.
pub fn format_number(number: f64, digits: usize) -> String {
    if !number.is_finite() {
        return number.to_string().to_ascii_lowercase();
    } else if number.fract() == 0.0 && number.abs() < i64::MAX as f64 {
        return (number as i64).to_string();
    }
    let trim = |text: &str| match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => text.to_owned(),
    };
    let scientific = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = scientific.split_once('e').expect("the format has an exponent");
    match exponent.parse::<i32>().expect("an exponent is an integer") {
        exponent @ -4.. if exponent < digits as i32 => {
            trim(&format!("{number:.*}", (digits as i32 - 1 - exponent) as usize))
        }
        exponent => format!("{}e{exponent:+03}", trim(mantissa)),
    }
}

/// Like [`format_number`] with 12 digits, or with as many more as identify the number.
pub(crate) fn format_exact(number: f64) -> String {
    let shortest = format!("{:e}", number.abs());
    let digits = shortest.bytes().take_while(|it| *it != b'e').filter(u8::is_ascii_digit).count();
    format_number(number, digits.max(12))
}
