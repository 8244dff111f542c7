//! Replies of the search commands.

use std::collections::HashMap;

use bytes::Bytes;

use crate::{Error, FromReply, Result, Value};

/// The properties of a result by name. Convert them with [`FromReply`].
pub type Properties = HashMap<String, Value>;

/// The reply of `FT.SEARCH`.
///
/// In RESP2, a reply does not name its parts. It must then have no `WITHPAYLOADS` or `WITHSORTKEYS`,
/// and `WITHSCORES` must not be combined with `NOCONTENT`.
#[derive(Debug, Clone, PartialEq)]
pub struct SearchResults {
    /// The number of all matches, of which `documents` is one page.
    pub total: u64,
    /// The page, in the order of the query.
    pub documents: Vec<Document>,
}

/// A match of `FT.SEARCH`.
#[derive(Debug, Clone, PartialEq)]
pub struct Document {
    /// The key of the hash or JSON document.
    pub key: Bytes,
    /// Set if the query has `WITHSCORES`.
    pub score: Option<f64>,
    /// The returned fields. A whole JSON document has the name `$`.
    pub properties: Properties,
}

/// The reply of `FT.AGGREGATE`, `FT.CURSOR READ` and `FT.HYBRID`.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Rows {
    /// The rows, in the order of the pipeline.
    pub rows: Vec<Properties>,
    /// The ID with which `FT.CURSOR READ` returns further rows, if there may be any.
    pub cursor: Option<u64>,
    /// Not empty if the rows are incomplete, for example after a timeout.
    pub warnings: Vec<String>,
}

impl FromReply for SearchResults {
    fn from_reply(reply: Value) -> Result<Self> {
        if let Value::Map(_) = reply {
            let mut map = Properties::from_reply(reply)?;
            let document = |hit| {
                let mut hit = Properties::from_reply(hit)?;
                let properties =
                    take::<Option<_>>(&mut hit, "extra_attributes")?.unwrap_or_default();
                Ok(Document {
                    key: take(&mut hit, "id")?,
                    score: take(&mut hit, "score")?,
                    properties,
                })
            };
            let documents = take::<Vec<Value>>(&mut map, "results")?.into_iter().map(document);
            return Ok(Self {
                documents: documents.collect::<Result<_>>()?,
                total: take(&mut map, "total_results")?,
            });
        }
        let mut items = Vec::<Value>::from_reply(reply)?.into_iter().peekable();
        let total = u64::from_reply(items.next().unwrap_or(Value::Null))?;
        let is_list = |item: &Value| matches!(item, Value::Array(_) | Value::Null);
        let has_scores = items.clone().position(|item| is_list(&item)) == Some(2);
        let mut documents = Vec::new();
        while let Some(key) = items.next() {
            if is_list(&key) {
                return Err(Error::Convert { expected: "a key", got: key.kind().to_owned() });
            }
            let score = items.next_if(|_| has_scores).map(f64::from_reply).transpose()?;
            let properties = items.next_if(is_list).map(Option::from_reply).transpose()?;
            documents.push(Document {
                key: Bytes::from_reply(key)?,
                score,
                properties: properties.flatten().unwrap_or_default(),
            });
        }
        Ok(Self { total, documents })
    }
}

impl FromReply for Rows {
    fn from_reply(reply: Value) -> Result<Self> {
        match reply.as_slice() {
            Some([Value::Array(_) | Value::Map(_), _]) => {
                let (page, cursor) = <(Self, u64)>::from_reply(reply)?;
                Ok(Self { cursor: Some(cursor).filter(|id| *id != 0), ..page })
            }
            Some([Value::Int(_), ..]) => {
                let rows = Vec::<Value>::from_reply(reply)?.into_iter().skip(1);
                Ok(Self {
                    rows: rows.map(Properties::from_reply).collect::<Result<_>>()?,
                    ..Self::default()
                })
            }
            _ => {
                let mut map = Properties::from_reply(reply)?;
                let is_hybrid = map.contains_key("warnings");
                let row = |row| {
                    let mut row = Properties::from_reply(row)?;
                    if is_hybrid { Ok(row) } else { take(&mut row, "extra_attributes") }
                };
                let rows = take::<Vec<Value>>(&mut map, "results")?
                    .into_iter()
                    .map(row)
                    .collect::<Result<_>>()?;
                let warnings = take(&mut map, if is_hybrid { "warnings" } else { "warning" })?;
                Ok(Self { rows, cursor: None, warnings })
            }
        }
    }
}

/// Returns a vector as the string that a `FLOAT32` field of a hash and a query parameter hold.
pub fn vector_bytes(vector: &[f32]) -> Bytes {
    vector.iter().flat_map(|element| element.to_le_bytes()).collect()
}

/// A missing item counts as null.
fn take<T: FromReply>(map: &mut Properties, name: &str) -> Result<T> {
    T::from_reply(map.remove(name).unwrap_or(Value::Null))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list<const N: usize>(items: [Value; N]) -> Value {
        Value::Array(items.into())
    }

    fn text(text: &'static str) -> Value {
        Value::Bulk(text.into())
    }

    /// The examples of the commands use RESP3.
    #[test]
    fn resp2_replies_are_understood() {
        let (fields, one) = (|| list([text("a"), text("b")]), Value::Int(1));
        let properties = Properties::from([("a".to_owned(), text("b"))]);
        for (reply, score, properties) in [
            (list([one.clone(), text("k")]), None, Properties::new()),
            (list([one.clone(), text("k"), fields()]), None, properties.clone()),
            (list([one.clone(), text("k"), text("0.5"), fields()]), Some(0.5), properties.clone()),
        ] {
            let documents = vec![Document { key: "k".into(), score, properties }];
            assert_eq!(
                SearchResults::from_reply(reply).ok(),
                Some(SearchResults { total: 1, documents })
            );
        }
        let rows = Rows { rows: vec![properties], ..Rows::default() };
        let page = list([list([one, fields()]), Value::Int(7)]);
        assert_eq!(Rows::from_reply(page).ok(), Some(Rows { cursor: Some(7), ..rows.clone() }));
        let hybrid = list([text("results"), list([fields()]), text("warnings"), list([])]);
        assert_eq!(Rows::from_reply(hybrid).ok(), Some(rows));
    }
}
