//! CLIENT TRACE: associates the next commands with a distributed trace in the command logs.
//!
//! This command is a Tsubame extension. `tsubame-client` sends it immediately before traced
//! requests, and only to servers that identify themselves as Tsubame in their reply to HELLO.

use tsubame_base::protocol::{Args, parse_i64};

use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, Run,
};

pub(super) static CLIENT_TRACE: CommandSpec = CommandSpec {
    name: "trace",
    summary: "Associates this connection's next commands with a distributed trace.",
    since: "0.1.0",
    complexity: "O(1)",
    group: Group::Connection,
    arity: Arity::AtLeast(3),
    flags: Flags::NOSCRIPT
        .union(Flags::LOADING)
        .union(Flags::STALE)
        .union(Flags::ALLOW_BUSY)
        .union(Flags::SKIP_COMMANDLOG)
        .union(Flags::NO_MULTI),
    acl: Acl::CONNECTION,
    args: &[Arg::string("traceparent"), Arg::integer("commands").optional()],
    run: Run::Local(trace),
    ..CommandSpec::DEFAULT
};

fn trace(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if args.len() > 4 {
        return Err(CommandError::Syntax);
    }
    if !is_traceparent(args.at(2)) {
        return Err(CommandError::err(
            "invalid traceparent, expected W3C Trace Context version 00",
        ));
    }
    let commands = args.get(3).map_or(Some(1), parse_i64);
    let Some(commands) = commands.and_then(|count| u32::try_from(count).ok()).filter(|n| *n > 0)
    else {
        return Err(CommandError::err("commands must be a positive number"));
    };
    cx.client.start_trace(args.at(2), commands);
    cx.reply.ok();
    Ok(())
}

/// Returns `true` if `text` is `00-<trace-id>-<span-id>-<flags>` in lowercase hexadecimal.
fn is_traceparent(text: &[u8]) -> bool {
    let is_hex = |part: &[u8]| part.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let mut parts = text.split(|byte| *byte == b'-');
    [2, 32, 16, 2].into_iter().all(|len| parts.next().is_some_and(|p| p.len() == len && is_hex(p)))
        && parts.next().is_none()
        && text.starts_with(b"00")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_well_formed_traceparents_are_accepted() {
        let valid = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        assert!(is_traceparent(valid.as_bytes()));
        for invalid in
            ["", "x", &valid[1..], &valid[..54], &valid.to_uppercase(), &format!("{valid}-")]
        {
            assert!(!is_traceparent(invalid.as_bytes()), "{invalid}");
        }
    }
}
