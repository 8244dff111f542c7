//! Client-side caching: CLIENT TRACKING, CACHING, GETREDIR and TRACKINGINFO.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tsubame_base::protocol::{Args, escape_arg};

use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, Run, When, int_arg,
};
use crate::pubsub::{Tracker, TrackingMode};
use crate::server::{Client, Prefixes, Server, redirect_id};
use crate::session::{ClientFlags, ClientInfo};

pub(super) static CLIENT_CACHING: CommandSpec = CommandSpec {
    name: "caching",
    summary: "Enables or disables tracking for the keys of the next command, in OPTIN or OPTOUT mode.",
    since: "6.0.0",
    complexity: "O(1)",
    group: Group::Connection,
    arity: Arity::Exactly(3),
    flags: Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE).union(Flags::ALLOW_BUSY),
    acl: Acl::CONNECTION,
    args: &[Arg::one_of("mode", &[Arg::pure_token("yes", "YES"), Arg::pure_token("no", "NO")])],
    run: Run::Local(caching),
    ..CommandSpec::DEFAULT
};

pub(super) static CLIENT_GETREDIR: CommandSpec = CommandSpec {
    name: "getredir",
    summary: "Returns the ID of the client that receives this connection's invalidation messages.",
    since: "6.0.0",
    complexity: "O(1)",
    group: Group::Connection,
    arity: Arity::Exactly(2),
    flags: Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE).union(Flags::ALLOW_BUSY),
    acl: Acl::CONNECTION,
    run: Run::Local(getredir),
    ..CommandSpec::DEFAULT
};

pub(super) static CLIENT_TRACKING: CommandSpec = CommandSpec {
    name: "tracking",
    summary: "Turns invalidation messages for client-side caching on or off.",
    since: "6.0.0",
    complexity: "O(1). Some options may introduce additional complexity.",
    group: Group::Connection,
    arity: Arity::AtLeast(3),
    flags: Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE),
    acl: Acl::CONNECTION,
    args: &[
        Arg::one_of("status", &[Arg::pure_token("on", "ON"), Arg::pure_token("off", "OFF")]),
        Arg::integer("client-id").token("REDIRECT").optional(),
        Arg::string("prefix").token("PREFIX").optional().multiple_token(),
        Arg::pure_token("bcast", "BCAST").optional(),
        Arg::pure_token("optin", "OPTIN").optional(),
        Arg::pure_token("optout", "OPTOUT").optional(),
        Arg::pure_token("noloop", "NOLOOP").optional(),
    ],
    // With `ON`, the reply must come first, even if a key changes before it is written.
    ends_pushes: When::If(|args| args.len() > 2 && args.is(2, "off")),
    run: Run::Local(tracking),
    ..CommandSpec::DEFAULT
};

pub(super) static CLIENT_TRACKINGINFO: CommandSpec = CommandSpec {
    name: "trackinginfo",
    summary: "Returns the tracking settings of this connection.",
    since: "6.2.0",
    complexity: "O(1)",
    group: Group::Connection,
    arity: Arity::Exactly(2),
    flags: Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE),
    acl: Acl::CONNECTION,
    run: Run::Local(trackinginfo),
    ..CommandSpec::DEFAULT
};

/// The options of CLIENT TRACKING.
#[derive(Default)]
struct TrackingOptions<'a> {
    redirect: Option<Arc<ClientInfo>>,
    prefixes: Vec<&'a [u8]>,
    broadcast: bool,
    opt_in: bool,
    opt_out: bool,
    no_loop: bool,
}

impl<'a> TrackingOptions<'a> {
    fn parse(server: &Server, args: &Args<'a>) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut index = 3;
        while index < args.len() {
            let has_more = index + 1 < args.len();
            if args.is(index, "redirect") && has_more {
                index += 1;
                if options.redirect.is_some() {
                    return Err(CommandError::err(
                        "A client can only redirect to a single other client",
                    ));
                }
                let id = int_arg(args, index)?;
                let target = u64::try_from(id).ok().and_then(|id| server.clients.get(id));
                options.redirect = Some(target.ok_or(CommandError::err(
                    "The client ID you want redirect to does not exist",
                ))?);
            } else if args.is(index, "prefix") && has_more {
                index += 1;
                options.prefixes.push(args.at(index));
            } else if args.is(index, "bcast") {
                options.broadcast = true;
            } else if args.is(index, "optin") {
                options.opt_in = true;
            } else if args.is(index, "optout") {
                options.opt_out = true;
            } else if args.is(index, "noloop") {
                options.no_loop = true;
            } else {
                return Err(CommandError::Syntax);
            }
            index += 1;
        }
        Ok(options)
    }

    /// Returns the requested tracking mode. Fails if the options conflict with each other or with
    /// the `current` mode.
    fn mode(&self, current: Option<TrackingMode>) -> Result<TrackingMode, CommandError> {
        let Self { broadcast, opt_in, opt_out, .. } = *self;
        if !broadcast && !self.prefixes.is_empty() {
            return Err(CommandError::err("PREFIX option requires BCAST mode to be enabled"));
        }
        if current.is_some_and(|current| broadcast != (current == TrackingMode::Broadcast)) {
            return Err(CommandError::err(
                "You can't switch BCAST mode on/off before disabling tracking for this client, and \
                 then re-enabling it with a different mode.",
            ));
        }
        if broadcast && (opt_in || opt_out) {
            return Err(CommandError::err("OPTIN and OPTOUT are not compatible with BCAST"));
        }
        if opt_in && opt_out {
            return Err(CommandError::err("You can't specify both OPTIN mode and OPTOUT mode"));
        }
        if opt_in && current == Some(TrackingMode::OptOut)
            || opt_out && current == Some(TrackingMode::OptIn)
        {
            return Err(CommandError::err(
                "You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and \
                 then re-enabling it with a different mode.",
            ));
        }
        Ok(match () {
            () if broadcast => TrackingMode::Broadcast,
            () if opt_in => TrackingMode::OptIn,
            () if opt_out => TrackingMode::OptOut,
            () => TrackingMode::Reads,
        })
    }

    /// Rejects overlapping prefixes, which would invalidate a key twice.
    fn check_overlaps(&self, existing: Option<&Prefixes>) -> CommandResult {
        let overlap_error = |new: &[u8], kind: &str, other: &[u8]| {
            Err(CommandError::text(format!(
                "Prefix '{}' overlaps with {kind} prefix '{}'. Prefixes for a single client must \
                 not overlap.",
                escape_arg(new),
                escape_arg(other)
            )))
        };
        let overlaps = |a: &[u8], b: &[u8]| a.starts_with(b) || b.starts_with(a);
        for (index, new) in self.prefixes.iter().enumerate() {
            let mut existing = existing.into_iter().flat_map(Prefixes::iter);
            if let Some(other) = existing.find(|other| overlaps(new, other)) {
                return overlap_error(new, "an existing", other);
            }
            if let Some(other) = self.prefixes[index + 1..].iter().find(|o| overlaps(new, o)) {
                return overlap_error(new, "another provided", other);
            }
        }
        Ok(())
    }
}

fn tracking(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let options = TrackingOptions::parse(cx.server, args)?;
    if args.is(2, "off") {
        end_tracking(cx.server, cx.client);
        cx.reply.ok();
        return Ok(());
    }
    if !args.is(2, "on") {
        return Err(CommandError::Syntax);
    }
    let mode = options.mode(cx.client.tracking.as_ref().map(|tracker| tracker.mode))?;
    options.check_overlaps(cx.client.prefixes.as_deref())?;
    let TrackingOptions { no_loop, redirect, mut prefixes, .. } = options;
    if mode == TrackingMode::Broadcast {
        if prefixes.is_empty() {
            // The empty prefix matches all keys.
            prefixes.push(b"");
        }
        let existing = cx.client.prefixes.get_or_insert_default();
        prefixes.retain(|prefix| existing.insert(prefix));
    }
    let info = cx.client.info.clone();
    info.is_redirect_broken.store(false, Ordering::Relaxed);
    let user = cx.client.user.clone();
    let command = cx.server.commands.resolve(args).expect("the command is running").id;
    let tracker = Tracker {
        info,
        user,
        command,
        mode,
        is_noloop: no_loop,
        redirect,
        was_invalidated: false.into(),
    };
    cx.client.set_flag(ClientFlags::BROADCAST, tracker.is_broadcast());
    cx.client.set_flag(ClientFlags::TRACKING, true);
    let counters = &cx.server.engine.store.tracking;
    cx.client.tracking = Some(cx.server.messaging.trackers.set(tracker, &prefixes, counters));
    cx.reply.ok();
    Ok(())
}

/// Disables tracking for a client, on request or on disconnect.
pub(crate) fn end_tracking(server: &Server, client: &mut Client) {
    if client.tracking.take().is_some() {
        let prefixes = client.prefixes.take();
        let prefixes = prefixes.iter().flat_map(|prefixes| prefixes.iter());
        server.messaging.trackers.remove(client.id, prefixes, &server.engine.store.tracking);
        let tracking_flags =
            ClientFlags::TRACKING.union(ClientFlags::BROADCAST).union(ClientFlags::CACHING);
        client.set_flag(tracking_flags, false);
        client.info.is_redirect_broken.store(false, Ordering::Relaxed);
    }
}

fn caching(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let Some(tracker) = &cx.client.tracking else {
        return Err(CommandError::err(
            "CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or \
             OPTOUT mode enabled",
        ));
    };
    if args.is(2, "yes") {
        if tracker.mode != TrackingMode::OptIn {
            return Err(CommandError::err(
                "CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
            ));
        }
    } else if args.is(2, "no") {
        if tracker.mode != TrackingMode::OptOut {
            return Err(CommandError::err(
                "CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
            ));
        }
    } else {
        return Err(CommandError::Syntax);
    }
    cx.client.set_flag(ClientFlags::CACHING, true);
    cx.reply.ok();
    Ok(())
}

fn getredir(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cx.reply.int(redirect_id(cx.client.tracking.as_deref()));
    Ok(())
}

fn trackinginfo(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let tracker = cx.client.tracking.as_deref();
    let has_mode = |mode: TrackingMode| tracker.is_some_and(|tracker| tracker.mode == mode);
    let is_caching_set = cx.client.flags.intersects(ClientFlags::CACHING);
    let flags = [
        (tracker.is_none(), "off"),
        (tracker.is_some(), "on"),
        (tracker.is_some_and(Tracker::is_broadcast), "bcast"),
        (has_mode(TrackingMode::OptIn), "optin"),
        (has_mode(TrackingMode::OptIn) && is_caching_set, "caching-yes"),
        (has_mode(TrackingMode::OptOut), "optout"),
        (has_mode(TrackingMode::OptOut) && is_caching_set, "caching-no"),
        (tracker.is_some_and(|tracker| tracker.is_noloop), "noloop"),
        (cx.client.info.flags().intersects(ClientFlags::REDIRECT_BROKEN), "broken_redirect"),
    ];
    let flags = flags.iter().filter(|(is_set, _)| *is_set);
    let reply = &mut cx.reply;
    reply.map(3);
    reply.bulk_str("flags");
    reply.set(flags.clone().count());
    flags.for_each(|(_, name)| reply.bulk_str(name));
    reply.bulk_str("redirect");
    reply.int(redirect_id(tracker));
    reply.bulk_str("prefixes");
    let prefixes = cx.client.prefixes.as_deref();
    reply.array(prefixes.map_or(0, Prefixes::len));
    prefixes.into_iter().flat_map(Prefixes::iter).for_each(|prefix| reply.bulk(prefix));
    Ok(())
}
