//! Marks a device as a block log, and recognizes devices that hold something else.
//!
//! The first mebibyte of a device is [`MAGIC`], the ID of a seal or 0 in eight bytes, and zeros.
//! The blocks come after it.

use std::io;

use crate::AlignedBuffer;
use crate::device::{Device, PAGE_BYTES};

/// The bytes before the first block.
pub(crate) const RESERVED_BYTES: u64 = 1 << 20;

const MAGIC: &[u8] = b"Tsubame block log, version 1\n";

/// Returns the ID of the seal, or 0 if there is none. Returns `None` unless the device is blank or
/// has been a block log.
///
/// File systems, partition tables and volume managers keep a signature in the first or the last
/// mebibyte. A blank device has zeros in both.
pub(crate) fn read(device: &dyn Device) -> io::Result<Option<u64>> {
    let size = device.size()?;
    if size == 0 {
        return Ok(Some(0));
    }
    if !size.is_multiple_of(device.read_alignment() as u64) {
        return Ok(None);
    }
    let is_zero = |bytes: &[u8]| bytes.iter().all(|byte| *byte == 0);
    let mut bytes = AlignedBuffer::new(size.min(RESERVED_BYTES) as usize, PAGE_BYTES);
    device.read_at(&mut bytes, 0)?;
    if let Some((id, rest)) = bytes.strip_prefix(MAGIC).and_then(<[u8]>::split_first_chunk) {
        return Ok(is_zero(rest).then_some(u64::from_le_bytes(*id)));
    }
    let (is_start_blank, last) = (is_zero(&bytes), size - bytes.len() as u64);
    device.read_at(&mut bytes, last)?;
    Ok((is_start_blank && is_zero(&bytes)).then_some(0))
}

/// Writes the superblock durably. Without it, the records would look like foreign data after a
/// crash.
pub(crate) fn write(device: &dyn Device, seal_id: u64) -> io::Result<()> {
    let mut page = AlignedBuffer::new(PAGE_BYTES, PAGE_BYTES);
    page[..MAGIC.len()].copy_from_slice(MAGIC);
    page[MAGIC.len()..][..8].copy_from_slice(&seal_id.to_le_bytes());
    device.write_at(&page, 0)?;
    device.sync()
}
