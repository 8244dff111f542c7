//! The hashes of Redis 8.10 that share their field names. They are loaded as ordinary hashes.
//!
//! ```text
//! template = F2 ID count name …                          before the keys of a file
//! names    = 00 listpack | 01 count name …
//! type 29  = names listpack(ID value …)       type 30 = listpack(ID value …)
//! type 31  = names value …                    type 32 = ID value …
//! ```
//!
//! The layout is from the notes of librdb and RedisShake. A `DUMP` payload has type 29 or 31.

use std::collections::HashMap;

use tsubame_types::listpack::{Listpack, Value};

use super::code::RdbType;
use super::encoder::write_length;
use super::reader::{ReadError, Reader};

pub(super) const NAMES_IN_LISTPACK: u64 = 0;
pub(super) const NAMES_IN_STRINGS: u64 = 1;

pub(super) const INVALID: ReadError = ReadError::Malformed("invalid hash template");
pub(super) const UNKNOWN: ReadError = ReadError::Malformed("unknown hash template");

type Strings = Vec<Vec<u8>>;

/// The field names of the templates of a file, by ID.
#[derive(Default)]
pub(super) struct Templates(HashMap<u64, Strings>);

impl Templates {
    /// Reads the operands of a template.
    pub(super) fn add(&mut self, reader: &mut Reader<'_>) -> Result<(), ReadError> {
        let (id, count) = (reader.length()?, reader.length()?);
        self.0.insert(id, read_strings(reader, count)?).map_or(Ok(()), |_| Err(INVALID))
    }

    /// Reads a value of type `kind`, and appends it to `out` as a [`RdbType::Hash`].
    pub(super) fn expand(
        &self,
        kind: RdbType,
        reader: &mut Reader<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), ReadError> {
        let own_names = match kind {
            RdbType::HashTemplateListpackRef | RdbType::HashTemplateArrayRef => None,
            _ => Some(match reader.length()? {
                NAMES_IN_LISTPACK => read_listpack(reader)?.iter().map(Value::to_vec).collect(),
                NAMES_IN_STRINGS => reader.length().and_then(|it| read_strings(reader, it))?,
                _ => return Err(INVALID),
            }),
        };
        let find = |id: Option<u64>| own_names.as_ref().or_else(|| self.0.get(&id?)).ok_or(UNKNOWN);
        let (names, values) = match kind {
            RdbType::HashTemplateArray | RdbType::HashTemplateArrayRef => {
                let names = find(own_names.is_none().then(|| reader.length()).transpose()?)?;
                (names, read_strings(reader, names.len() as u64)?)
            }
            _ => {
                let pack = read_listpack(reader)?;
                let mut values = pack.iter();
                let Some(Value::Int(id)) = values.next() else { return Err(INVALID) };
                (find(id.try_into().ok())?, values.map(Value::to_vec).collect())
            }
        };
        if names.is_empty() || names.len() != values.len() {
            return Err(INVALID);
        }
        write_length(out, names.len() as u64);
        for string in names.iter().zip(&values).flat_map(|(name, value)| [name, value]) {
            write_length(out, string.len() as u64);
            out.extend_from_slice(string);
        }
        Ok(())
    }
}

pub(super) fn read_listpack(reader: &mut Reader<'_>) -> Result<Listpack, ReadError> {
    Listpack::from_bytes(&reader.string()?).map_err(|_| ReadError::Malformed("corrupt listpack"))
}

fn read_strings(reader: &mut Reader<'_>, count: u64) -> Result<Strings, ReadError> {
    (0..count).map(|_| Ok(reader.string()?.into_owned())).collect()
}
