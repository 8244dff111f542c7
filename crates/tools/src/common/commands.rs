//! Sends the commands that the storage crate has encoded for a large value.

use tsubame_base::protocol::{Args, ParseStatus, RequestLimits, parse_request};
use tsubame_client::Client;

/// The approximate size of a pipeline.
pub(crate) const BATCH_BYTES: usize = 1 << 20;

/// Runs commands that are encoded in RESP. Stops after the first pipeline in which one fails.
/// Calls `observe` with the name of each command before it is sent.
pub(crate) async fn run_commands(
    client: &Client,
    mut commands: &mut [u8],
    observe: impl Fn(&str),
) -> Result<(), tsubame_client::Error> {
    while !commands.is_empty() {
        let (mut batch, len_before) = (client.batch(), commands.len());
        while len_before - commands.len() < BATCH_BYTES
            && let Some(args) = take_command(&mut commands)
        {
            let name = String::from_utf8_lossy(&args[0]);
            observe(&name);
            let request = client.cmd(&name);
            _ = batch.push(args[1..].iter().fold(request, |request, arg| request.arg(&arg[..])));
        }
        batch.run().await.into_results().into_iter().try_for_each(|result| result.map(drop))?;
    }
    Ok(())
}

/// Removes the first command, and returns its arguments.
pub(crate) fn take_command(commands: &mut &mut [u8]) -> Option<Vec<Vec<u8>>> {
    let bytes = Some(std::mem::take(commands)).filter(|bytes| !bytes.is_empty())?;
    let (args, len) = parse_command(bytes).expect("this tool encoded it");
    *commands = &mut bytes[len..];
    Some(args)
}

/// Returns the arguments and the length of the first command, or `None` if it is malformed.
pub(crate) fn parse_command(bytes: &mut [u8]) -> Option<(Vec<Vec<u8>>, usize)> {
    let limits = RequestLimits { bulk_bytes_max: i64::MAX, authenticated: true };
    let (mut end, mut spans) = (0, Vec::new());
    let status = parse_request(bytes, &mut end, &mut spans, limits, &mut None).ok()?;
    let args = || Args::new(bytes, &spans).iter().map(<[u8]>::to_vec).collect();
    (status == ParseStatus::Request).then(|| (args(), end))
}
