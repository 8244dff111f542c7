//! PUBLISH, SPUBLISH and PUBSUB.

use std::sync::atomic::Ordering;

use tsubame_base::protocol::{Args, OwnedArgs};
use tsubame_storage::keyspace::{Event, key_slot};

use crate::commands::{
    Arg, Arity, Channels, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags,
    KeySpec, Run,
};
use crate::pubsub::ChannelKind;
use crate::session::ClientFlags;

static PUBLISH: CommandSpec = CommandSpec {
    name: "publish",
    summary: "Publishes a message to a channel.",
    since: "2.0.0",
    complexity: "O(N+M) where N is the number of clients subscribed to the receiving channel and M is the total number of subscribed patterns (by any client).",
    group: Group::Pubsub,
    arity: Arity::Exactly(3),
    flags: Flags::PUBSUB
        .union(Flags::LOADING)
        .union(Flags::STALE)
        .union(Flags::FAST)
        .union(Flags::MAY_REPLICATE),
    args: &[Arg::string("channel"), Arg::string("message")],
    channels: Channels::First,
    run: Run::Local(publish),
    ..CommandSpec::DEFAULT
};

static PUBSUB: CommandSpec = CommandSpec {
    name: "pubsub",
    summary: "Groups the subcommands that inspect channels and subscribers.",
    since: "2.8.0",
    complexity: "Depends on subcommand.",
    group: Group::Pubsub,
    arity: Arity::AtLeast(2),
    subcommands: &[
        &PUBSUB_CHANNELS,
        &PUBSUB_HELP,
        &PUBSUB_NUMPAT,
        &PUBSUB_NUMSUB,
        &PUBSUB_SHARDCHANNELS,
        &PUBSUB_SHARDNUMSUB,
    ],
    run: Run::Container,
    ..CommandSpec::DEFAULT
};

static PUBSUB_CHANNELS: CommandSpec = CommandSpec {
    name: "channels",
    summary: "Lists the channels that have subscribers.",
    since: "2.8.0",
    complexity: "O(N) where N is the number of active channels, and assuming constant time pattern matching (relatively short channels and patterns)",
    group: Group::Pubsub,
    arity: Arity::AtLeast(2),
    flags: Flags::PUBSUB.union(Flags::LOADING).union(Flags::STALE),
    args: &[Arg::pattern("pattern").optional()],
    run: Run::Local(pubsub_channels),
    ..CommandSpec::DEFAULT
};

static PUBSUB_HELP: CommandSpec = CommandSpec {
    name: "help",
    summary: "Describes the subcommands.",
    since: "6.2.0",
    complexity: "O(1)",
    group: Group::Pubsub,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE),
    run: Run::Local(pubsub_help),
    ..CommandSpec::DEFAULT
};

static PUBSUB_NUMPAT: CommandSpec = CommandSpec {
    name: "numpat",
    summary: "Counts the distinct subscribed patterns.",
    since: "2.8.0",
    complexity: "O(1)",
    group: Group::Pubsub,
    arity: Arity::Exactly(2),
    flags: Flags::PUBSUB.union(Flags::LOADING).union(Flags::STALE),
    run: Run::Local(pubsub_numpat),
    ..CommandSpec::DEFAULT
};

static PUBSUB_NUMSUB: CommandSpec = CommandSpec {
    name: "numsub",
    summary: "Counts the subscribers of channels.",
    since: "2.8.0",
    complexity: "O(N) for the NUMSUB subcommand, where N is the number of requested channels",
    group: Group::Pubsub,
    arity: Arity::AtLeast(2),
    flags: Flags::PUBSUB.union(Flags::LOADING).union(Flags::STALE),
    args: &[Arg::string("channel").optional().multiple()],
    run: Run::Local(pubsub_numsub),
    ..CommandSpec::DEFAULT
};

static PUBSUB_SHARDCHANNELS: CommandSpec = CommandSpec {
    name: "shardchannels",
    summary: "Lists the shard channels that have subscribers.",
    since: "7.0.0",
    complexity: "O(N) where N is the number of active shard channels, and assuming constant time pattern matching (relatively short shard channels).",
    group: Group::Pubsub,
    arity: Arity::AtLeast(2),
    flags: Flags::PUBSUB.union(Flags::LOADING).union(Flags::STALE),
    args: &[Arg::pattern("pattern").optional()],
    run: Run::Local(pubsub_shardchannels),
    ..CommandSpec::DEFAULT
};

static PUBSUB_SHARDNUMSUB: CommandSpec = CommandSpec {
    name: "shardnumsub",
    summary: "Counts the subscribers of shard channels.",
    since: "7.0.0",
    complexity: "O(N) for the SHARDNUMSUB subcommand, where N is the number of requested shard channels",
    group: Group::Pubsub,
    arity: Arity::AtLeast(2),
    flags: Flags::PUBSUB.union(Flags::LOADING).union(Flags::STALE),
    args: &[Arg::string("shardchannel").optional().multiple()],
    run: Run::Local(pubsub_shardnumsub),
    ..CommandSpec::DEFAULT
};

static SPUBLISH: CommandSpec = CommandSpec {
    name: "spublish",
    summary: "Publishes a message to a shard channel.",
    since: "7.0.0",
    complexity: "O(N) where N is the number of clients subscribed to the receiving shard channel.",
    group: Group::Pubsub,
    arity: Arity::Exactly(3),
    flags: Flags::PUBSUB
        .union(Flags::LOADING)
        .union(Flags::STALE)
        .union(Flags::FAST)
        .union(Flags::MAY_REPLICATE),
    keys: &[KeySpec::at(1).with(KeyFlags::NOT_KEY)],
    args: &[Arg::string("shardchannel"), Arg::string("message")],
    channels: Channels::First,
    run: Run::Local(spublish),
    ..CommandSpec::DEFAULT
};
fn publish(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    publish_message(cx, args, false)
}

fn spublish(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    publish_message(cx, args, true)
}

fn publish_message(cx: &mut Cx<'_>, args: &Args<'_>, is_sharded: bool) -> CommandResult {
    let server = cx.server;
    let (channel, payload) = (args.at(1), args.at(2));
    if cx.ks.effects.log.is_loading || cx.is_replay() && server.is_group() {
        // The AOF has the messages that were logged for replicas. They have been delivered before.
        // The members of a group get them from the bus, after the preceding writes have committed.
        cx.reply.len_int(0);
        return Ok(());
    }
    super::check_not_removed(cx, channel)?;
    let has_no_term = server.strong().is_some() && !server.engine.durable_offset.waits_for_commit();
    if !has_no_term {
        cx.ks.effects.log.push_message(cx.ks.db, [args.at(0), channel, payload]);
    }
    let receivers = if has_no_term && cx.client.info.killed.load(Ordering::Acquire) {
        // A demotion may have discarded the writes that precede this message in its pipeline.
        0
    } else if cx.can_block {
        server.publish_cluster_wide(is_sharded, channel, payload)
    } else {
        // Inside a transaction or script, the message is delivered when that commits. A client
        // may subscribe until then.
        if cx.client.flags.intersects(ClientFlags::PROXY)
            && !server.messaging.pubsub.has_script_published()
        {
            // Scripts pass a fence only from now on.
            server.wait_for_subscriptions(cx.worker);
            server.messaging.pubsub.record_script_publish();
        }
        let receivers = server.messaging.pubsub.receivers(is_sharded, channel);
        let (channel, payload) = (channel.into(), payload.into());
        cx.ks.effects.events.push(Event::Message { is_sharded, channel, payload });
        receivers
    };
    if is_sharded && receivers > 0 && server.config.cluster_slot_stats_enabled.get() {
        let message = OwnedArgs::from_slices([b"smessage".as_slice(), channel, payload]);
        let bytes = message.view().wire_bytes() * receivers as u64;
        server.workers.slot_stats.add(key_slot(channel), 0, 0, bytes);
    }
    cx.reply.len_int(receivers);
    Ok(())
}

fn pubsub_channels(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    reply_with_channels(cx, args, ChannelKind::Channel)
}

fn pubsub_shardchannels(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    reply_with_channels(cx, args, ChannelKind::Shard)
}

fn reply_with_channels(cx: &mut Cx<'_>, args: &Args<'_>, kind: ChannelKind) -> CommandResult {
    if args.len() > 3 {
        return Err(CommandError::subcommand_syntax(args));
    }
    let mut channels = cx.server.messaging.pubsub.names(kind, args.get(2));
    if !cx.client.is_unrestricted() {
        // The channel of a keyspace event can contain the name of a key.
        let user = cx.client.user.as_ref().map(|account| account.user());
        channels.retain(|name| {
            !name.starts_with(b"__keyspace@") && !name.starts_with(b"__subkeyspace")
                || user.as_ref().is_some_and(|user| user.allows_channel(name, false))
        });
    }
    cx.reply.array(channels.len());
    for name in channels {
        cx.reply.bulk(&name);
    }
    Ok(())
}

fn pubsub_numpat(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cx.reply.len_int(cx.server.messaging.pubsub.count(ChannelKind::Pattern));
    Ok(())
}

fn pubsub_numsub(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    reply_with_subscriber_counts(cx, args, ChannelKind::Channel)
}

fn pubsub_shardnumsub(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    reply_with_subscriber_counts(cx, args, ChannelKind::Shard)
}

fn reply_with_subscriber_counts(
    cx: &mut Cx<'_>,
    args: &Args<'_>,
    kind: ChannelKind,
) -> CommandResult {
    cx.reply.array((args.len() - 2) * 2);
    for name in args.from(2).iter() {
        cx.reply.bulk(name);
        cx.reply.len_int(cx.server.messaging.pubsub.subscriber_count(kind, name));
    }
    Ok(())
}

fn pubsub_help(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cx.reply.help(&[
        "PUBSUB <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "CHANNELS [<pattern>]",
        "    List the channels that have subscribers and match <pattern> (default: '*').",
        "NUMPAT",
        "    Count the distinct subscribed patterns.",
        "NUMSUB [<channel> ...]",
        "    Count the subscribers of each channel, not including pattern subscribers",
        "    (default: no channels).",
        "SHARDCHANNELS [<pattern>]",
        "    List the shard channels that have subscribers and match <pattern> (default: '*').",
        "SHARDNUMSUB [<shardchannel> ...]",
        "    Count the subscribers of each shard channel (default: no channels).",
        "HELP",
        "    Print this help.",
    ]);
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&PUBLISH, &PUBSUB, &SPUBLISH];
