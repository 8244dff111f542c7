//! The files that Valkey 9.2 compresses as a whole.
//!
//! ```text
//! file = "VCS" version:01 codec 00 kind:01 frame          an LZ4 or a Zstandard frame of the RDB
//! ```
//!
//! The checksum of the frame replaces that of the RDB data, which is zero.

use std::io::{self, BufReader, Chain, Cursor, Read};

use bytes::Bytes;

use super::error::RdbError;

pub(crate) const MAGIC: &[u8] = b"VCS";
const ENVELOPE_BYTES: usize = 7;
const CODEC_LZ4: u8 = 1;
const ZSTD_MAGIC: [u8; 4] = zstd::zstd_safe::MAGICNUMBER.to_le_bytes();

/// The bytes that have been read ahead, and the rest of the file.
type Input<R> = Chain<Cursor<Bytes>, R>;

/// The input of a parser.
pub(super) enum Source<R: Read> {
    Plain(R),
    Lz4(Box<lz4_flex::frame::FrameDecoder<Input<R>>>),
    Zstd(Box<zstd::Decoder<'static, BufReader<Input<R>>>>),
    /// The header of a compressed file was invalid.
    Failed,
}

impl<R: Read> Source<R> {
    /// Starts to decompress a file of which `head` has been read.
    pub(super) fn decompress(&mut self, head: Bytes) -> Result<(), RdbError> {
        const UNKNOWN: RdbError = RdbError::Malformed(
            "unknown compression; save the file again with 'rdbcompression yes' on its server",
        );
        let (Self::Plain(source), [_, _, _, 1, codec, 0, 1, ..]) =
            (std::mem::replace(self, Self::Failed), &*head)
        else {
            return Err(UNKNOWN);
        };
        let frame = Cursor::new(head.slice(ENVELOPE_BYTES..)).chain(source);
        *self = match *codec {
            CODEC_LZ4 => Self::Lz4(lz4_flex::frame::FrameDecoder::new(frame).into()),
            // The frame identifies itself.
            _ if ZSTD_MAGIC
                .starts_with(&head[ENVELOPE_BYTES..head.len().min(ENVELOPE_BYTES + 4)]) =>
            {
                Self::Zstd(zstd::Decoder::new(frame)?.single_frame().into())
            }
            _ => return Err(UNKNOWN),
        };
        Ok(())
    }

    /// Verifies the end of a compressed frame, after all RDB data has been read.
    pub(super) fn finish(&mut self) -> Result<(), RdbError> {
        if !matches!(self, Self::Plain(_)) && self.read(&mut [0])? > 0 {
            return Err(RdbError::Malformed("the compressed data continues after the snapshot"));
        }
        Ok(())
    }
}

impl<R: Read> Read for Source<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(source) => source.read(out),
            Self::Lz4(frame) => frame.read(out),
            Self::Zstd(frame) => frame.read(out),
            Self::Failed => Ok(0),
        }
    }
}
