//! `DEBUG TIERED-STORAGE-FAULTS`, which makes the device of tiered storage fail.

use tsubame_base::protocol::{Args, parse_u64};
use tsubame_blocklog::device::Fault;

use crate::commands::{CommandError, CommandResult, ManualCx};

const FAULTS: [(&str, Fault); 7] = [
    ("read-error", Fault::ReadError),
    ("read-bit-flip", Fault::ReadBitFlip),
    ("read-stall", Fault::ReadStall),
    ("write-error", Fault::WriteError),
    ("write-bit-flip", Fault::WriteBitFlip),
    ("write-stall", Fault::WriteStall),
    ("lost-write", Fault::LostWrite),
];

/// Handles `DEBUG TIERED-STORAGE-FAULTS [<fault> <percent> ...]`.
pub(super) fn set_faults(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    let device = cx.server.tiering.as_ref().and_then(|tiering| tiering.faults.as_ref());
    let device = device.ok_or(CommandError::err("Tiered storage is disabled"))?;
    let parse = |index: usize| {
        let (_, fault) = FAULTS.iter().find(|(name, _)| args.is(index, name))?;
        let percent = parse_u64(args.get(index + 1)?).filter(|percent| *percent <= 100)?;
        Some((*fault, percent as f64 / 100.0))
    };
    let faults: Option<Vec<_>> = (2..args.len()).step_by(2).map(parse).collect();
    device.set_faults(&faults.ok_or(CommandError::Syntax)?);
    cx.reply.ok();
    Ok(())
}
