//! Replies of the time series commands. A sample is a timestamp in milliseconds and a value.

use bytes::Bytes;

use crate::{Error, FromReply, Result, Value};

/// The reply of `TS.GET`: the last sample, or `None` if the series is empty.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LastSample(pub Option<(u64, f64)>);

/// The reply of `TS.MGET`, `TS.MRANGE` and `TS.MREVRANGE`, in the order of the server.
#[derive(Debug, Clone, PartialEq)]
pub struct SeriesList(pub Vec<Series>);

/// A series, or a group of series, in the reply of a label query.
#[derive(Debug, Clone, PartialEq)]
pub struct Series {
    /// The key, or `label=value` for a group.
    pub key: Bytes,
    /// The labels that the query asked for. The value is `None` if the series lacks the label.
    pub labels: Vec<(Bytes, Option<Bytes>)>,
    /// The samples. `TS.MGET` returns at most one.
    pub samples: Vec<(u64, f64)>,
}

impl FromReply for LastSample {
    fn from_reply(reply: Value) -> Result<Self> {
        Ok(Self(Vec::from_reply(reply)?.pop()))
    }
}

impl FromReply for SeriesList {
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

impl Series {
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
            samples: Vec::from_reply(samples)?,
        })
    }
}
