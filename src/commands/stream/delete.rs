//! Commands that delete entries by ID: XDEL, and XDELEX from Redis 8.2.

use tsubame_base::protocol::{Args, Reply, parse_i64};
use tsubame_storage::keyspace::{Change, KeyEvent};
use tsubame_types::stream::{DeleteOutcome, RefPolicy, Stream};

use super::ids::{Ids, parse_ids};
use super::trim::{REFERENCES, parse_references};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run,
};

static XDEL: CommandSpec = CommandSpec {
    name: "xdel",
    summary: "Deletes stream entries by ID.",
    since: "5.0.0",
    complexity: "O(1) for each single item to delete in the stream, regardless of the stream size.",
    group: Group::Stream,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::STREAM,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::DELETE))],
    args: &[Arg::key("key"), Arg::string("id").multiple()],
    run: Run::OnShard(xdel),
    ..CommandSpec::DEFAULT
};

static XDELEX: CommandSpec = CommandSpec {
    name: "xdelex",
    summary: "Deletes stream entries by ID, with control over consumer group references.",
    since: "8.2.0",
    complexity: "O(1) per ID.",
    group: Group::Stream,
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::STREAM,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::DELETE))],
    args: &[Arg::key("key"), REFERENCES, IDS],
    run: Run::OnShard(xdelex),
    ..CommandSpec::DEFAULT
};

pub(super) const IDS: Arg =
    Arg::block("ids", &[Arg::integer("numids"), Arg::string("id").multiple()]).token("IDS");

/// `[KEEPREF | DELREF | ACKED] IDS numids id [id ...]`, in any order.
pub(super) struct DeleteArgs<'a> {
    pub(super) references: RefPolicy,
    ids: Args<'a>,
}

impl<'a> DeleteArgs<'a> {
    pub(super) fn parse(args: &Args<'a>, start: usize) -> Result<Self, CommandError> {
        let (mut policy, mut ids) = (None, None);
        let mut index = start;
        while index < args.len() {
            if args.is(index, "ids") && index + 1 < args.len() {
                let count = parse_i64(args.at(index + 1)).and_then(|n| usize::try_from(n).ok());
                let count = count.filter(|count| *count > 0);
                let count =
                    count.ok_or(CommandError::err("Number of IDs must be a positive integer"))?;
                let rest = args.from(index + 2);
                if count > rest.len() {
                    return Err(CommandError::err(
                        "The `numids` parameter must match the number of arguments",
                    ));
                }
                ids = Some(rest.first(count));
                index += 2 + count;
            } else if let (None, Some(parsed)) = (policy, parse_references(args.at(index))) {
                policy = Some(parsed);
                index += 1;
            } else {
                return Err(CommandError::Syntax);
            }
        }
        let ids = ids.ok_or(CommandError::Syntax)?;
        Ok(Self { references: policy.unwrap_or_default(), ids })
    }

    pub(super) fn ids(&self) -> Result<Ids, CommandError> {
        parse_ids(&self.ids)
    }

    /// Replies with "no such entry" for every requested ID.
    pub(super) fn write_all_missing(&self, reply: &mut Reply<'_>) {
        reply.array(self.ids.len());
        self.ids.iter().for_each(|_| write_deletion(reply, DeleteOutcome::NotFound));
    }
}

pub(super) fn write_deletion(reply: &mut Reply<'_>, deletion: DeleteOutcome) {
    reply.int(match deletion {
        DeleteOutcome::NotFound | DeleteOutcome::RefsRemoved => -1,
        DeleteOutcome::Deleted => 1,
        DeleteOutcome::StillReferenced => 2,
    });
}

fn xdel(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let loader = &mut cx.node_loader();
    let key = cx.ks.key(args.at(1));
    let Some(stream) = cx.ks.write::<Stream>(&key)? else {
        cx.reply.int(0);
        return Ok(());
    };
    let ids = parse_ids(&args.from(2))?;
    stream.entries.load_ids(ids.iter().copied(), loader)?;
    let deleted = ids.iter().filter(|id| stream.entries.remove(**id)).count();
    if deleted > 0 {
        cx.ks.record(&key, Change::new(KeyEvent::Xdel, deleted));
    }
    cx.reply.len_int(deleted);
    Ok(())
}

fn xdelex(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let loader = &mut cx.node_loader();
    let key = cx.ks.key(args.at(1));
    let stream = cx.ks.write::<Stream>(&key)?;
    let request = DeleteArgs::parse(args, 2)?;
    let Some(stream) = stream else {
        request.write_all_missing(&mut cx.reply);
        return Ok(());
    };
    let ids = request.ids()?;
    stream.entries.load_ids(ids.iter().copied(), loader)?;
    cx.reply.array(ids.len());
    let (mut deleted, mut dereferenced) = (0, 0);
    for id in ids {
        let deletion = stream.delete(id, request.references);
        deleted += usize::from(deletion == DeleteOutcome::Deleted);
        dereferenced += usize::from(deletion == DeleteOutcome::RefsRemoved);
        write_deletion(&mut cx.reply, deletion);
    }
    cx.ks.record(&key, Change::new(KeyEvent::StreamMetadata, dereferenced));
    if deleted > 0 {
        cx.ks.record(&key, Change::new(KeyEvent::Xdel, deleted));
    }
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&XDEL, &XDELEX];
