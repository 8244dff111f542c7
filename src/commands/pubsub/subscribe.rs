//! SUBSCRIBE, UNSUBSCRIBE and their pattern and shard variants.

use tsubame_base::protocol::{Args, Reply};
use tsubame_storage::keyspace::key_slot;

use crate::commands::{
    Arg, Arity, Channels, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags,
    KeySpec, Run, When, may_subscribe,
};
use crate::pubsub::ChannelKind;
use crate::server::{Client, Server, Subscriptions};
use crate::session::ClientFlags;

static SUBSCRIBE: CommandSpec = CommandSpec {
    name: "subscribe",
    summary: "Subscribes to channels.",
    since: "2.0.0",
    complexity: "O(N) where N is the number of channels to subscribe to.",
    group: Group::Pubsub,
    arity: Arity::AtLeast(2),
    flags: Flags::PUBSUB.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    args: &[Arg::string("channel").multiple()],
    channels: Channels::All,
    allowed_when_subscribed: true,
    replies_with_push: true,
    run: Run::Local(subscribe),
    ..CommandSpec::DEFAULT
};

static UNSUBSCRIBE: CommandSpec = CommandSpec {
    name: "unsubscribe",
    summary: "Unsubscribes from channels.",
    since: "2.0.0",
    complexity: "O(N) where N is the number of channels to unsubscribe.",
    group: Group::Pubsub,
    arity: Arity::AtLeast(1),
    flags: Flags::PUBSUB.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    args: &[Arg::string("channel").optional().multiple()],
    allowed_when_subscribed: true,
    replies_with_push: true,
    ends_pushes: When::Always,
    run: Run::Local(unsubscribe),
    ..CommandSpec::DEFAULT
};

static PSUBSCRIBE: CommandSpec = CommandSpec {
    name: "psubscribe",
    summary: "Subscribes to all channels that match patterns.",
    since: "2.0.0",
    complexity: "O(N) where N is the number of patterns to subscribe to.",
    group: Group::Pubsub,
    arity: Arity::AtLeast(2),
    flags: Flags::PUBSUB.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    args: &[Arg::pattern("pattern").multiple()],
    channels: Channels::Patterns,
    allowed_when_subscribed: true,
    replies_with_push: true,
    run: Run::Local(psubscribe),
    ..CommandSpec::DEFAULT
};

static PUNSUBSCRIBE: CommandSpec = CommandSpec {
    name: "punsubscribe",
    summary: "Unsubscribes from patterns.",
    since: "2.0.0",
    complexity: "O(N) where N is the number of patterns to unsubscribe.",
    group: Group::Pubsub,
    arity: Arity::AtLeast(1),
    flags: Flags::PUBSUB.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    args: &[Arg::pattern("pattern").optional().multiple()],
    allowed_when_subscribed: true,
    replies_with_push: true,
    ends_pushes: When::Always,
    run: Run::Local(punsubscribe),
    ..CommandSpec::DEFAULT
};

static SSUBSCRIBE: CommandSpec = CommandSpec {
    name: "ssubscribe",
    summary: "Subscribes to shard channels.",
    since: "7.0.0",
    complexity: "O(N) where N is the number of shard channels to subscribe to.",
    group: Group::Pubsub,
    arity: Arity::AtLeast(2),
    flags: Flags::PUBSUB.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    keys: &[KeySpec::range(1, -1, 1).with(KeyFlags::NOT_KEY)],
    args: &[Arg::string("shardchannel").multiple()],
    channels: Channels::All,
    allowed_when_subscribed: true,
    replies_with_push: true,
    run: Run::Local(ssubscribe),
    ..CommandSpec::DEFAULT
};

static SUNSUBSCRIBE: CommandSpec = CommandSpec {
    name: "sunsubscribe",
    summary: "Unsubscribes from shard channels.",
    since: "7.0.0",
    complexity: "O(N) where N is the number of shard channels to unsubscribe.",
    group: Group::Pubsub,
    arity: Arity::AtLeast(1),
    flags: Flags::PUBSUB.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    keys: &[KeySpec::range(1, -1, 1).with(KeyFlags::NOT_KEY)],
    args: &[Arg::string("shardchannel").optional().multiple()],
    allowed_when_subscribed: true,
    replies_with_push: true,
    ends_pushes: When::Always,
    run: Run::Local(sunsubscribe),
    ..CommandSpec::DEFAULT
};

fn subscription_count(subscriptions: &Subscriptions, kind: ChannelKind) -> usize {
    if kind == ChannelKind::Shard {
        subscriptions.shard_channels.len()
    } else {
        subscriptions.count()
    }
}

fn subscribe(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    add_subscriptions(cx, args, ChannelKind::Channel, "subscribe")
}

fn psubscribe(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    add_subscriptions(cx, args, ChannelKind::Pattern, "psubscribe")
}

fn ssubscribe(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if !cx.can_block {
        // SUBSCRIBE and PSUBSCRIBE are allowed in transactions only for backward compatibility.
        let error = "SSUBSCRIBE isn't allowed for a DENY BLOCKING client";
        return Err(CommandError::err(error));
    }
    add_subscriptions(cx, args, ChannelKind::Shard, "ssubscribe")
}

fn add_subscriptions(
    cx: &mut Cx<'_>,
    args: &Args<'_>,
    kind: ChannelKind,
    reply_kind: &str,
) -> CommandResult {
    // In RESP2, messages would be indistinguishable from the replies of an EXEC or script.
    let in_transaction = !cx.can_block && !cx.client.is_resp3();
    if in_transaction && cx.client.flags.intersects(ClientFlags::PROXY) {
        return Err(CommandError::text(format!("{reply_kind} is not allowed here")));
    }
    if let Err(error) = super::check_not_removed(cx, args.at(1)) {
        // Many clients ignore this reply, and choose another node only when they reconnect.
        cx.client.set_flag(ClientFlags::CLOSE_AFTER_REPLY, cx.can_block);
        return Err(error);
    }
    flush_pending_events(cx);
    for name in args.from(1).iter() {
        let info = cx.client.info.clone();
        let subscriptions = cx.client.subscriptions();
        if subscriptions.insert(kind, name) {
            cx.server.messaging.pubsub.add(kind, name, &info);
        }
        let total = subscription_count(subscriptions, kind);
        cx.reply.push(3);
        cx.reply.bulk_str(reply_kind);
        cx.reply.bulk(name);
        cx.reply.len_int(total);
    }
    cx.client.update_subscription_state();
    if kind == ChannelKind::Shard {
        unsubscribe_moved_slots(cx, args);
    }
    if !cx.client.is_unrestricted() {
        recheck_channel_permissions(cx.client, args, kind);
    }
    Ok(())
}

/// Checks channel permissions again after subscribing, and closes the client if they are gone.
///
/// An ACL change that revokes channels disconnects their subscribers, but it can miss a client that
/// subscribed concurrently, after its first permission check.
fn recheck_channel_permissions(client: &mut Client, args: &Args<'_>, kind: ChannelKind) {
    let Some(account) = &client.user else { return };
    let user = account.user();
    if !args.from(1).iter().all(|name| may_subscribe(&user, kind, name)) {
        client.set_flag(ClientFlags::CLOSE_ASAP, true);
    }
}

/// Inside a transaction, delivers the events that it has produced so far. They must go to the
/// current subscribers under the current settings, before either changes.
///
/// With strong consistency, events that follow a write stay pending. The write has no log offset
/// yet that they could wait for.
pub(crate) fn flush_pending_events(cx: &mut Cx<'_>) {
    let has_writes = !cx.ks.effects.log.is_empty() && !cx.ks.effects.log.has_only_messages();
    let must_wait = cx.server.engine.durable_offset.waits_for_commit() && has_writes;
    if !cx.can_block && !must_wait {
        cx.server.publish_events(&mut cx.ks.effects.events);
    }
}

/// Ends subscriptions to shard channels whose slot moved to another node between the routing check
/// and the subscription. They did not exist yet when the cluster bus unsubscribed the clients of
/// that slot.
fn unsubscribe_moved_slots(cx: &Cx<'_>, args: &Args<'_>) {
    let Some(cluster) = cx.server.sharding() else { return };
    let map = cluster.map();
    let is_moved = |name: &[u8]| {
        let slot = key_slot(name);
        !map.is_owned_by_my_shard(slot) && !map.is_open(slot)
    };
    if args.from(1).iter().any(is_moved) {
        cx.server.remove_shard_channels(is_moved);
    }
}

/// Unsubscribes a client from a shard channel that has moved to another node. Returns `false` if it
/// was not subscribed.
pub(crate) fn drop_shard_subscription(
    server: &Server,
    client: &mut Client,
    channel: &[u8],
    reply: &mut Reply<'_>,
) -> bool {
    let Some(subscriptions) = &mut client.subscriptions else { return false };
    if !subscriptions.remove(ChannelKind::Shard, channel) {
        return false;
    }
    server.messaging.pubsub.remove(ChannelKind::Shard, channel, client.conn);
    reply.push(3);
    reply.bulk_str("sunsubscribe");
    reply.bulk(channel);
    reply.len_int(subscriptions.shard_channels.len());
    client.update_subscription_state();
    true
}

fn unsubscribe(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    remove_subscriptions(cx, args, ChannelKind::Channel, "unsubscribe")
}

fn punsubscribe(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    remove_subscriptions(cx, args, ChannelKind::Pattern, "punsubscribe")
}

fn sunsubscribe(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    remove_subscriptions(cx, args, ChannelKind::Shard, "sunsubscribe")
}

fn remove_subscriptions(
    cx: &mut Cx<'_>,
    args: &Args<'_>,
    kind: ChannelKind,
    reply_kind: &str,
) -> CommandResult {
    flush_pending_events(cx);
    let conn = cx.client.conn;
    let subscriptions = cx.client.subscriptions();
    let names: Vec<Box<[u8]>> = if args.len() > 1 {
        args.from(1).iter().map(Box::from).collect()
    } else {
        subscriptions.of_kind(kind).in_order()
    };
    for name in &names {
        if subscriptions.remove(kind, name) {
            cx.server.messaging.pubsub.remove(kind, name, conn);
        }
        cx.reply.push(3);
        cx.reply.bulk_str(reply_kind);
        cx.reply.bulk(name);
        cx.reply.len_int(subscription_count(subscriptions, kind));
    }
    if names.is_empty() {
        cx.reply.push(3);
        cx.reply.bulk_str(reply_kind);
        cx.reply.null();
        cx.reply.len_int(subscription_count(subscriptions, kind));
    }
    cx.client.update_subscription_state();
    Ok(())
}

/// Removes all subscriptions of a client that disconnects or is reset.
pub(crate) fn unsubscribe_all(server: &Server, client: &mut Client) {
    let Some(subscriptions) = client.subscriptions.take() else { return };
    for kind in [ChannelKind::Channel, ChannelKind::Pattern, ChannelKind::Shard] {
        for name in subscriptions.of_kind(kind).iter() {
            server.messaging.pubsub.remove(kind, name, client.conn);
        }
    }
    client.update_subscription_state();
}

pub(super) static COMMANDS: &[&CommandSpec] =
    &[&PSUBSCRIBE, &PUNSUBSCRIBE, &SSUBSCRIBE, &SUBSCRIBE, &SUNSUBSCRIBE, &UNSUBSCRIBE];
