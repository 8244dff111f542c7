//! Replies of the time series commands. A sample is a timestamp in milliseconds and a value, which
//! can be NaN.

use bytes::Bytes;

use crate::{Error, FromReply, Result, Value};

/// The reply of `TS.GET`: the last sample, or `None` if the series is empty.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LastSample(pub Option<(u64, f64)>);

/// The result of a range query with several aggregators: the timestamp of each bucket, and one
/// value for each aggregator.
#[derive(Debug, Clone, PartialEq)]
pub struct Buckets(pub Vec<(u64, Vec<f64>)>);

/// The reply of `TS.MGET`, `TS.MRANGE` and `TS.MREVRANGE`, in the order of the server. With several
/// aggregators, `S` must be [`Buckets`].
#[derive(Debug, Clone, PartialEq)]
pub struct SeriesList<S = Vec<(u64, f64)>>(pub Vec<Series<S>>);

/// A series, or a group of series, in the reply of a label query.
#[derive(Debug, Clone, PartialEq)]
pub struct Series<S = Vec<(u64, f64)>> {
    /// The key, or `label=value` for a group.
    pub key: Bytes,
    /// The labels that the query asked for. The value is `None` if the series lacks the label.
    pub labels: Vec<(Bytes, Option<Bytes>)>,
    /// The samples. `TS.MGET` returns at most one.
    pub samples: S,
}

impl FromReply for LastSample {
    fn from_reply(reply: Value) -> Result<Self> {
        Ok(Self(Vec::from_reply(reply)?.pop()))
    }
}

impl FromReply for Buckets {
    fn from_reply(reply: Value) -> Result<Self> {
        let bucket = |bucket| {
            let mut fields = Vec::<Value>::from_reply(bucket)?.into_iter();
            let timestamp = u64::from_reply(fields.next().unwrap_or(Value::Null))?;
            Ok((timestamp, fields.map(f64::from_reply).collect::<Result<_>>()?))
        };
        Vec::<Value>::from_reply(reply)?.into_iter().map(bucket).collect::<Result<_>>().map(Self)
    }
}

impl<S: FromReply> FromReply for SeriesList<S> {
    fn from_reply(reply: Value) -> Result<Self> {
        let series = |entry| Series::from_fields(Vec::from_reply(entry)?);
        match reply {
            Value::Map(entries) => {
                let series = |(key, fields)| {
                    let mut fields = Vec::from_reply(fields)?;
                    fields.insert(0, key);
                    Series::from_fields(fields)
                };
                entries.into_iter().map(series).collect::<Result<_>>()
            }
            other => Vec::<Value>::from_reply(other)?.into_iter().map(series).collect(),
        }
        .map(Self)
    }
}

impl<S: FromReply> Series<S> {
    /// RESP3 has metadata between the labels and the samples.
    fn from_fields(fields: Vec<Value>) -> Result<Self> {
        let mut fields = fields.into_iter();
        let (Some(key), Some(labels), Some(samples)) =
            (fields.next(), fields.next(), fields.next_back())
        else {
            return Err(Error::Convert { expected: "a series", got: "too few fields".to_owned() });
        };
        Ok(Self {
            key: Bytes::from_reply(key)?,
            labels: Vec::from_reply(labels)?,
            samples: S::from_reply(samples)?,
        })
    }
}
