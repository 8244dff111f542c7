//! ACL LOG.

use tsubame_acl::AclLogEntry;
use tsubame_base::protocol::{Args, Reply};

use super::check_max_args;
use crate::commands::{CommandResult, Cx, int_arg};

/// The number of entries returned if no count is given.
const DEFAULT_COUNT: usize = 10;

pub(super) fn log(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    check_max_args(args, 3)?;
    let log = &cx.server.users.log;
    if args.len() == 3 && args.is(2, "reset") {
        log.clear();
        cx.reply.ok();
        return Ok(());
    }
    let count = if args.len() == 3 { int_arg(args, 2)?.max(0) as usize } else { DEFAULT_COUNT };
    let entries = log.newest(count);
    cx.reply.array(entries.len());
    entries.iter().for_each(|entry| write_entry(&mut cx.reply, entry, cx.ks.now_ms));
    Ok(())
}

fn write_entry(reply: &mut Reply<'_>, entry: &AclLogEntry, now_ms: u64) {
    let denial = &entry.event;
    reply.map(10);
    reply.bulk_str("count");
    reply.int(entry.count as i64);
    for (field, value) in [
        ("reason", denial.kind.as_str().as_bytes()),
        ("context", denial.context.as_str().as_bytes()),
        ("object", &denial.object[..]),
        ("username", &denial.user[..]),
    ] {
        reply.bulk_str(field);
        reply.bulk(value);
    }
    reply.bulk_str("age-seconds");
    let age_seconds = now_ms.saturating_sub(denial.at_ms) as f64 / 1000.0;
    reply.double_text(age_seconds.to_string().as_bytes());
    reply.bulk_str("client-info");
    reply.bulk_str(&denial.client);
    for (field, value) in [
        ("entry-id", entry.id),
        ("timestamp-created", entry.created_ms),
        ("timestamp-last-updated", denial.at_ms),
    ] {
        reply.bulk_str(field);
        reply.int(value as i64);
    }
}
