//! Commands that acknowledge entries: XACK, and XACKDEL from Redis 8.2.

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Change, KeyEvent};
use tsubame_types::stream::DeleteOutcome;

use super::delete::{DeleteArgs, IDS, write_deletion};
use super::ids::parse_ids;
use super::read_for_update;
use super::trim::REFERENCES;
use crate::commands::{
    Acl, Arg, Arity, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec, Run,
};

static XACK: CommandSpec = CommandSpec {
    name: "xack",
    summary: "Acknowledges pending entries of a consumer group and returns their number.",
    since: "5.0.0",
    complexity: "O(1) for each message ID processed.",
    group: Group::Stream,
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::STREAM,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    args: &[Arg::key("key"), Arg::string("group"), Arg::string("id").multiple()],
    run: Run::OnShard(xack),
    ..CommandSpec::DEFAULT
};

static XACKDEL: CommandSpec = CommandSpec {
    name: "xackdel",
    summary: "Acknowledges pending entries of a consumer group and deletes them from the stream.",
    since: "8.2.0",
    complexity: "O(1) per ID.",
    group: Group::Stream,
    arity: Arity::AtLeast(6),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::STREAM,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE).union(KeyFlags::DELETE))],
    args: &[Arg::key("key"), Arg::string("group"), REFERENCES, IDS],
    run: Run::OnShard(xackdel),
    ..CommandSpec::DEFAULT
};

fn xack(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    let group =
        read_for_update(&mut cx.ks, &key)?.and_then(|stream| stream.groups.get_mut(args.at(2)));
    let Some(group) = group else {
        cx.reply.int(0);
        return Ok(());
    };
    let ids = parse_ids(&args.from(3))?;
    let acknowledged = ids.iter().filter_map(|id| group.remove_pending(*id)).count();
    cx.ks.record(&key, Change::new(KeyEvent::StreamMetadata, acknowledged));
    cx.reply.len_int(acknowledged);
    Ok(())
}

fn xackdel(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let loader = &mut cx.node_loader();
    let (key, group) = (cx.ks.key(args.at(1)), args.at(2));
    let stream = read_for_update(&mut cx.ks, &key)?;
    let selection = DeleteArgs::parse(args, 3)?;
    let Some(stream) = stream.filter(|stream| stream.groups.get(group).is_some()) else {
        selection.write_all_missing(&mut cx.reply);
        return Ok(());
    };
    let ids = selection.ids()?;
    stream.entries.load_ids(ids.iter().copied(), loader)?;
    cx.reply.array(ids.len());
    let (mut acknowledged, mut deleted) = (0, 0);
    for id in ids {
        let was_pending =
            stream.groups.get_mut(group).and_then(|group| group.remove_pending(id)).is_some();
        let deletion = if was_pending {
            acknowledged += 1;
            match stream.delete(id, selection.references) {
                // An entry that was already deleted is reported as deleted.
                DeleteOutcome::NotFound | DeleteOutcome::RefsRemoved => DeleteOutcome::Deleted,
                DeleteOutcome::Deleted => {
                    deleted += 1;
                    DeleteOutcome::Deleted
                }
                DeleteOutcome::StillReferenced => DeleteOutcome::StillReferenced,
            }
        } else {
            DeleteOutcome::NotFound
        };
        write_deletion(&mut cx.reply, deletion);
    }
    cx.ks.record(&key, Change::new(KeyEvent::StreamMetadata, acknowledged));
    if deleted > 0 {
        cx.ks.record(&key, Change::new(KeyEvent::Xdel, deleted));
    }
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&XACK, &XACKDEL];
