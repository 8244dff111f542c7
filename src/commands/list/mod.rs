//! List commands.

mod blocking;
mod move_many;
mod move_one;
mod pop;
mod push;
mod read;
mod remove;

pub(in crate::commands) use self::pop::{parse_count_option, parse_numkeys};
pub(in crate::commands) use self::read::index_range;
use super::{CommandError, CommandSpec, Cx};
use tsubame_base::protocol::{Args, Reply};
use tsubame_storage::keyspace::Key;
use tsubame_storage::keyspace::{Change, FromConfig, KeyEvent};
use tsubame_types::list::{End, NodeLimit};
use tsubame_types::listpack::Value;

pub(super) static COMMANDS: &[&[&CommandSpec]] = &[
    move_many::COMMANDS,
    blocking::COMMANDS,
    pop::COMMANDS,
    push::COMMANDS,
    read::COMMANDS,
    remove::COMMANDS,
    move_one::COMMANDS,
];

pub(in crate::commands) fn node_limit(cx: &Cx<'_>) -> NodeLimit {
    NodeLimit::from_config(&cx.server.config)
}

pub(in crate::commands) fn bulk_value(reply: &mut Reply<'_>, value: Value<'_>) {
    match value {
        Value::Str(bytes) => reply.bulk(bytes),
        Value::Int(int) => reply.bulk_int(int),
    }
}

/// Parses LEFT or RIGHT.
fn parse_end(args: &Args<'_>, index: usize) -> Result<End, CommandError> {
    if args.is(index, "left") {
        Ok(End::Head)
    } else if args.is(index, "right") {
        Ok(End::Tail)
    } else {
        Err(CommandError::Syntax)
    }
}

/// Runs the write hook after `count` elements were popped. Deletes the key if `is_empty`.
fn notify_popped(cx: &mut Cx<'_>, key: &Key<'_>, end: End, count: usize, is_empty: bool) {
    let event = match end {
        End::Head => KeyEvent::Lpop,
        End::Tail => KeyEvent::Rpop,
    };
    cx.ks.record(key, Change::elements(event, count, is_empty));
}
