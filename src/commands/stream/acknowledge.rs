//! Commands that tell that entries are processed: XACK, and XACKDEL of Redis 8.2.

use super::consult;
use super::delete::{IDS, Selection, write_deletion};
use super::ids::parse_ids;
use super::trim::REFERENCES;
use crate::commands::{
    Acl, Arg, Arity, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec, Run,
};
use crate::keyspace::NotifyClass;
use crate::protocol::Args;
use crate::types::stream::{Deletion, Stream};

static XACK: CommandSpec = CommandSpec {
    name: "xack",
    summary: "Acknowledges entries that a consumer group was given; answers how many were pending.",
    since: "5.0.0",
    complexity: "O(1) for each message ID processed.",
    group: Group::Stream,
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.or(Flags::FAST),
    acl: Acl::STREAM,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.or(KeyFlags::UPDATE))],
    args: &[Arg::key("key"), Arg::string("group"), Arg::string("id").multiple()],
    run: Run::OnShard(xack),
    ..CommandSpec::DEFAULT
};

static XACKDEL: CommandSpec = CommandSpec {
    name: "xackdel",
    summary: "Acknowledges entries that a consumer group was given, and deletes them.",
    since: "8.2.0",
    complexity: "O(1) for each message ID processed.",
    group: Group::Stream,
    arity: Arity::AtLeast(6),
    flags: Flags::WRITE.or(Flags::FAST),
    acl: Acl::STREAM,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.or(KeyFlags::UPDATE).or(KeyFlags::DELETE))],
    args: &[Arg::key("key"), Arg::string("group"), REFERENCES, IDS],
    run: Run::OnShard(xackdel),
    ..CommandSpec::DEFAULT
};

fn xack(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    let group = consult(&mut cx.ks, &key)?.and_then(|stream| stream.groups.get_mut(args.at(2)));
    let Some(group) = group else {
        cx.reply.int(0);
        return Ok(());
    };
    let ids = parse_ids(&args.from(3))?;
    let acknowledged = ids.iter().filter_map(|id| group.release(*id)).count();
    cx.ks.annotated(&key, acknowledged);
    cx.reply.len_int(acknowledged);
    Ok(())
}

fn xackdel(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (key, group) = (cx.ks.key(args.at(1)), args.at(2));
    let stream = cx.ks.write::<Stream>(&key)?;
    let selection = Selection::parse(args, 3)?;
    let Some(stream) = stream.filter(|stream| stream.groups.get(group).is_some()) else {
        selection.write_none(&mut cx.reply);
        return Ok(());
    };
    let ids = selection.ids()?;
    cx.reply.array(ids.len());
    let (mut acknowledged, mut deleted) = (0, 0);
    for id in ids {
        let was_pending =
            stream.groups.get_mut(group).and_then(|group| group.release(id)).is_some();
        let deletion = if was_pending {
            acknowledged += 1;
            match stream.delete(id, selection.references) {
                // What is gone already need not be deleted.
                Deletion::NoSuchEntry | Deletion::Forgotten => Deletion::Done,
                Deletion::Done => {
                    deleted += 1;
                    Deletion::Done
                }
                Deletion::Needed => Deletion::Needed,
            }
        } else {
            Deletion::NoSuchEntry
        };
        write_deletion(&mut cx.reply, deletion);
    }
    cx.ks.annotated(&key, acknowledged);
    if deleted > 0 {
        cx.ks.diminished(&key, NotifyClass::STREAM, "xdel", deleted);
    }
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&XACK, &XACKDEL];
