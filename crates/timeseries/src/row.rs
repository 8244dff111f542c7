//! The result of a label query for one series, and its form on the way between cluster nodes.
//!
//! ```text
//! row     string key, u64 n, n × (string name, string value), u64 m, m × (u64 time, f64 value)
//! string  u64 length, bytes                                   numbers are little-endian
//! ```

use tsubame_storage::keyspace::Labels;

use crate::{Sample, TIMESTAMP_MAX};

#[derive(Debug, Clone, PartialEq)]
pub struct Row {
    pub key: Box<[u8]>,
    pub labels: Labels,
    /// A bucket has one sample for each aggregator of the query.
    pub samples: Vec<Sample>,
}

impl Row {
    /// Appends the row to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let string = |out: &mut Vec<u8>, text: &[u8]| {
            out.extend((text.len() as u64).to_le_bytes());
            out.extend_from_slice(text);
        };
        string(out, &self.key);
        out.extend((self.labels.iter().count() as u64).to_le_bytes());
        self.labels.iter().flat_map(<[_; 2]>::from).for_each(|text| string(out, text));
        out.extend((self.samples.len() as u64).to_le_bytes());
        for sample in &self.samples {
            out.extend(sample.timestamp.to_le_bytes());
            out.extend(sample.value.to_le_bytes());
        }
    }

    /// Decodes a sequence of rows. Returns `None` if the bytes are malformed.
    pub fn decode_all(mut bytes: &[u8]) -> Option<Vec<Self>> {
        let (input, mut rows) = (&mut bytes, Vec::new());
        while !input.is_empty() {
            let key = string(input)?.into();
            let labels = (0..number(input)?).map(|_| Some((string(input)?, string(input)?)));
            let labels = Labels::new(labels.collect::<Option<Vec<_>>>()?.into_iter());
            let samples = (0..number(input)?).map(|_| {
                let timestamp = number(input).filter(|timestamp| *timestamp <= TIMESTAMP_MAX)?;
                Some(Sample { timestamp, value: f64::from_bits(number(input)?) })
            });
            rows.push(Self { key, labels, samples: samples.collect::<Option<_>>()? });
        }
        Some(rows)
    }
}

fn number(input: &mut &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(input.split_off(..8)?.try_into().ok()?))
}

fn string<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(number(input)?).ok()?;
    input.split_off(..len)
}
