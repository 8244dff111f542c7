//! Converts a native snapshot to the standard format.

use std::io::{Read, Seek, Write};

use tsubame_types::Limits;

use super::code::{Dialect, Format};
use super::decode::Decoded;
use super::encoder::Encoder;
use super::error::RdbError;
use super::native::NATIVE_FORMAT;
use super::parser::{Item, Parser};
use super::shared_data::SharedData;
use crate::checksum::Checksum;
use crate::extension::RdbExtension;
use crate::object::Usage;

const ENCODER: Encoder = Encoder { format: NATIVE_FORMAT, compress: true };

/// The output is written when this much has been encoded.
const BUFFER_BYTES: usize = 1 << 20;

/// Writes the snapshot `input` to `output`, in the oldest RDB version from 11 on that holds its
/// values. Returns that format and the number of keys. Memory is needed for one value at a time.
///
/// # Errors
/// If the input is not a valid native snapshot, if anything follows it, or if I/O fails.
pub fn convert_native(
    input: impl Read,
    mut output: impl Write + Seek,
    limits: &Limits,
) -> Result<(Format, u64), RdbError> {
    let mut parser = Parser::new(input).accepting_native();
    if parser.version()?.1 != Dialect::Native {
        return Err(RdbError::Malformed("the file already has a standard format"));
    }
    let mut converter = Converter { out: Vec::new(), format: Format::Redis11, keys: 0 };
    let (mut shared, mut checksum, mut is_done) = (SharedData::default(), Checksum::new(), false);
    ENCODER.header(&mut converter.out);
    while !is_done {
        let item = parser.next()?;
        is_done = matches!(item, Item::End);
        converter.add(item, &mut shared, limits)?;
        if is_done || converter.out.len() >= BUFFER_BYTES {
            checksum.update(&converter.out);
            output.write_all(&std::mem::take(&mut converter.out))?;
        }
    }
    if let Some((mut input, rest)) = parser.into_rest()
        && (!rest.is_empty() || input.read(&mut [0])? > 0)
    {
        return Err(RdbError::Malformed("the file continues after the snapshot"));
    }
    let (len, magic) = (output.stream_position()?, converter.format.magic());
    output.write_all(&checksum.with_start(len, ENCODER.format.magic(), magic).to_le_bytes())?;
    output.rewind()?;
    output.write_all(magic)?;
    Ok((converter.format, converter.keys))
}

struct Converter {
    out: Vec<u8>,
    /// The oldest format that holds the values so far.
    format: Format,
    keys: u64,
}

impl Converter {
    fn add(
        &mut self,
        item: Item,
        shared: &mut SharedData,
        limits: &Limits,
    ) -> Result<(), RdbError> {
        const INVALID: RdbError = RdbError::Malformed("unexpected item in a native snapshot");
        let out = &mut self.out;
        match item {
            Item::Aux { name, value } => {
                ENCODER.aux(out, str::from_utf8(&name).map_err(|_| INVALID)?, value);
            }
            Item::Extension(extension, value) => {
                shared.add(extension, &value)?;
                if extension != RdbExtension::Template {
                    ENCODER.aux(out, extension.tag(), value);
                }
            }
            Item::SelectDb(number) => {
                ENCODER.select_db(out, number.try_into().map_err(|_| INVALID)?)
            }
            Item::ResizeDb { keys, expires } => ENCODER.resize_db(out, keys, expires),
            Item::SlotImport { job, ranges } => {
                let ranges = Vec::from_iter(ranges.iter().map(|it| (it.0 as u16, it.1 as u16)));
                ENCODER.slot_import(out, &String::from_utf8_lossy(&job), &ranges);
            }
            Item::Function(code) => ENCODER.function(out, &code),
            Item::Key(record) => self.add_key(record.decode(limits, 0)?, record.usage),
            Item::Block(mut block) => {
                while let Some((decoded, usage)) = block.decode_next(shared, limits, 0)? {
                    self.add_key(decoded, usage);
                }
            }
            Item::SlotInfo { .. } | Item::ModuleAux { .. } => return Err(INVALID),
            Item::End => ENCODER.eof(out),
        }
        Ok(())
    }

    fn add_key(&mut self, decoded: Decoded, usage: Option<Usage>) {
        let Decoded::Entry(mut entry) = decoded else { return };
        entry.expand();
        self.format = self.format.max(ENCODER.required_format(entry.value()));
        if ENCODER.entry(&mut self.out, &entry, usage).expect("the format holds every value") {
            self.format = self.format.with_short_backlens(ENCODER.format);
        }
        self.keys += 1;
    }
}
