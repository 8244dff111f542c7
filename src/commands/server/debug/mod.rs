//! DEBUG: introspection, fault injection and data generation for tests.

mod digest;
mod keys;
mod protocol;
mod reload;
mod switches;
mod tier_faults;

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tsubame_base::glob;
use tsubame_base::protocol::{Args, parse_i64};
use tsubame_types::list::set_packed_threshold;

use crate::commands::{
    Arity, CommandError, CommandResult, CommandSpec, Flags, Group, ManualCx, Run, When,
};

static DEBUG: CommandSpec = CommandSpec {
    name: "debug",
    summary: "Groups the subcommands for testing and debugging.",
    since: "1.0.0",
    complexity: "Depends on subcommand.",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    permission: Some(|config| config.enable_debug_command.get()),
    is_system: true,
    reveals_data: When::If(|args| DATA_SUBCOMMANDS.iter().any(|name| args.is(1, name))),
    is_irreversible: true,
    waits_outside: Some(|_, args| ["reload", "loadaof", "restart"].iter().any(|it| args.is(1, it))),
    run: Run::Manual(debug),
    ..CommandSpec::DEFAULT
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&DEBUG];

/// Subcommands whose replies depend on keys or values.
const DATA_SUBCOMMANDS: [&str; 8] =
    ["digest", "digest-value", "htstats", "htstats-key", "listpack", "object", "oplog", "sdslen"];

/// Subcommands for features that this server lacks or never enables. They are accepted and ignored,
/// because test suites use them during setup.
const IGNORED_SUBCOMMANDS: [&str; 6] = [
    "aof-flush-sleep",
    "client-enforce-reply-list",
    "delay-rdb-client-free-second",
    "dict-resizing",
    "hashtable-can-abort-shrink",
    "pause-after-fork",
];

fn debug(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    let name = args.at(1).to_ascii_lowercase();
    let name = std::str::from_utf8(&name).unwrap_or_default();
    match (name, args.len()) {
        ("help", 2) => help(cx),
        ("sleep", 3) => sleep(cx, args.at(2))?,
        ("error", 3) => {
            let text = String::from_utf8_lossy(args.at(2)).into_owned();
            return Err(CommandError::Raw(text));
        }
        ("loadaof", 2) => reload::load_aof(cx)?,
        ("log", 3) => {
            tracing::warn!("DEBUG LOG: {}", String::from_utf8_lossy(args.at(2)));
            cx.reply.ok();
        }
        ("set-active-expire", 3) => {
            cx.server.debug.active_expire.store(args.at(2) != b"0", Relaxed);
            cx.reply.ok();
        }
        ("set-skip-checksum-validation", 3) => {
            cx.server.debug.skips_checksums.store(args.at(2) != b"0", Relaxed);
            cx.reply.ok();
        }
        ("quicklist-packed-threshold", 3) => packed_threshold(cx, args.at(2))?,
        ("stringmatch-len", 4) => stringmatch_len(cx, args)?,
        ("stringmatch-test", 2) => {
            cx.reply.simple("Apparently the server did not crash: test passed");
        }
        ("protocol", 3) => protocol::reply(&mut cx.reply, args.at(2), cx.pending_reply.is_none())?,
        ("object", 3 | 4) => keys::object(cx, args.at(2))?,
        ("listpack", 3) => keys::listpack(cx, args.at(2))?,
        ("sdslen", 3) => keys::sdslen(cx, args.at(2))?,
        ("htstats-key", 3 | 4) => keys::htstats_key(cx, args.at(2))?,
        ("htstats", 3 | 4) => keys::htstats(cx, args.at(2))?,
        ("populate", 3..=5) => keys::populate(cx, args)?,
        ("reload", _) => reload::reload(cx, args)?,
        ("digest", 2) => digest::digest_dataset(cx)?,
        ("digest-value", _) => digest::digest_values(cx, args)?,
        (
            "drop-cluster-packet-filter"
            | "close-cluster-link-on-packet-drop"
            | "disable-cluster-random-ping"
            | "disable-cluster-reconnection",
            3,
        ) => set_bus_fault(cx, name, args.at(2)),
        ("clusterlink", 5) if args.is(2, "kill") => kill_cluster_links(cx, args)?,
        ("set-disable-deny-scripts", 3) => switches::set_disable_deny_scripts(cx, args.at(2)),
        ("fault-injection", 3) => switches::fault_injection(cx, args.at(2))?,
        ("tiered-storage-faults", _) => tier_faults::set_faults(cx, args)?,
        ("force-defrag", 3) => switches::force_defrag(cx, args.at(2)),
        ("oplog", 2) => switches::oplog(cx)?,
        ("pause-cron", 3) => switches::pause_cron(cx, args.at(2)),
        ("replicate", 3..) => switches::replicate(cx, args)?,
        ("replybuffer", 4) => switches::replybuffer(cx, args)?,
        ("mallctl", 3) => switches::mallctl(cx, args.at(2))?,
        ("mallctl-str", 4) if args.is(3, "void") => switches::mallctl_str(cx, args.at(2))?,
        ("slotmigration", 4) => switches::slot_migration(cx, args)?,
        ("restart", 2 | 3) => switches::restart(cx, args)?,
        ("segfault", 2) => {
            let _ = signal_hook::low_level::raise(signal_hook::consts::SIGSEGV);
        }
        ("panic", 2) => panic!("DEBUG PANIC was called"),
        ("change-repl-id", 2) => switches::change_repl_id(cx)?,
        ("config-rewrite-force-all", 2) => {
            let rewritten = cx.server.config.rewrite(true);
            rewritten.map_err(|error| {
                CommandError::text(format!("CONFIG-REWRITE-FORCE-ALL failed: {error}"))
            })?;
            cx.reply.ok();
        }
        ("leak" | "structsize", _) => cx.reply.ok(),
        (name, 3..) if IGNORED_SUBCOMMANDS.contains(&name) => cx.reply.ok(),
        _ => return Err(CommandError::subcommand_syntax(args)),
    }
    Ok(())
}

/// Handles `DEBUG CLUSTERLINK KILL <direction> <node>`.
fn kill_cluster_links(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    let Some(cluster) = cx.server.cluster() else {
        return Err(CommandError::err(
            "Debug option only available for cluster mode enabled setup!",
        ));
    };
    let (to, from) = match () {
        () if args.is(3, "to") => (true, false),
        () if args.is(3, "from") => (false, true),
        () if args.is(3, "all") => (true, true),
        () => {
            let direction = String::from_utf8_lossy(args.at(3));
            return Err(CommandError::text(format!("Unknown direction {direction}")));
        }
    };
    if !cluster.with(|cluster, _| cluster.kill_links(args.at(4), to, from)) {
        let node = String::from_utf8_lossy(args.at(4));
        return Err(CommandError::text(format!("Unknown node {node}")));
    }
    cx.reply.ok();
    Ok(())
}

/// Sets a fault injection option of the cluster bus. Has no effect outside cluster mode. A
/// non-numeric value counts as 0.
fn set_bus_fault(cx: &mut ManualCx<'_>, name: &str, value: &[u8]) {
    let value = parse_i64(value).and_then(|value| i32::try_from(value).ok()).unwrap_or(0);
    if let Some(cluster) = cx.server.cluster() {
        cluster.with(|cluster, _| {
            let faults = cluster.faults();
            match name {
                "drop-cluster-packet-filter" => {
                    faults.drop_filter = Some(value).filter(|kind| *kind != -1);
                }
                "close-cluster-link-on-packet-drop" => faults.close_on_drop = value != 0,
                "disable-cluster-random-ping" => faults.no_random_ping = value != 0,
                _ => faults.no_reconnection = value != 0,
            }
        });
    }
    cx.reply.ok();
}

/// Sleeps under the global barrier, which stalls all workers just as the command stalls Valkey and
/// Redis. A non-numeric value counts as 0.
fn sleep(cx: &mut ManualCx<'_>, seconds: &[u8]) -> CommandResult {
    let seconds: f64 =
        std::str::from_utf8(seconds).ok().and_then(|text| text.parse().ok()).unwrap_or(0.0);
    if let Ok(duration) = Duration::try_from_secs_f64(seconds) {
        let server = cx.server.clone();
        cx.with_barrier(|_| {
            server.debug.is_sleeping.store(true, Relaxed);
            std::thread::sleep(duration);
            server.debug.is_sleeping.store(false, Relaxed);
        })?;
    }
    cx.reply.ok();
    Ok(())
}

/// Sets the size from which a list element is stored in its own node. 0 restores the default, which
/// follows the node size limit.
fn packed_threshold(cx: &mut ManualCx<'_>, size: &[u8]) -> CommandResult {
    match tsubame_config::parse_memory(size) {
        Some(size) if size < 1 << 32 => {
            set_packed_threshold(size as usize);
            cx.reply.ok();
            Ok(())
        }
        _ => Err(CommandError::err(
            "argument must be a memory value bigger than 1 and smaller than 4gb",
        )),
    }
}

/// Matches a glob pattern against a string. Tests use this to check that patterns with many `*a`
/// repetitions stay fast on long strings.
fn stringmatch_len(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    let matched = glob::matches(args.at(2), args.at(3));
    cx.reply.int(i64::from(matched));
    Ok(())
}

fn help(cx: &mut ManualCx<'_>) {
    super::write_help(
        &mut cx.reply,
        "DEBUG",
        &[
            "CHANGE-REPL-ID",
            "    Use a new replication ID, so that the next synchronization is a full one.",
            "CLOSE-CLUSTER-LINK-ON-PACKET-DROP <0|1>",
            "    Close a cluster bus link when one of its packets is dropped.",
            "CLUSTERLINK KILL <to|from|all> <node-id>",
            "    Close the cluster bus links to or from a node. They are then reestablished.",
            "CONFIG-REWRITE-FORCE-ALL",
            "    Like CONFIG REWRITE, but write all directives.",
            "DIGEST",
            "    Return a hexadecimal digest of the whole dataset.",
            "DIGEST-VALUE <key> [<key> ...]",
            "    Return a hexadecimal digest of the value of each key.",
            "DISABLE-CLUSTER-RANDOM-PING <0|1>",
            "    Disable the periodic pings to randomly chosen cluster nodes.",
            "DISABLE-CLUSTER-RECONNECTION <0|1>",
            "    Do not reconnect to cluster nodes after their link fails.",
            "DROP-CLUSTER-PACKET-FILTER <packet-type>",
            "    Drop cluster bus packets of this type (-1: none, -2: all).",
            "ERROR <string>",
            "    Return <string> as an error reply.",
            "TIERED-STORAGE-FAULTS [<fault> <percent> ...]",
            "    Replace the faults of the tiered storage device: READ-ERROR, READ-BIT-FLIP,",
            "    READ-STALL, WRITE-ERROR, WRITE-BIT-FLIP, WRITE-STALL or LOST-WRITE.",
            "FAULT-INJECTION <percent>",
            "    Randomly offload commands, suspend scripts and delay threads. 0 disables this.",
            "FORCE-DEFRAG <0|1>",
            "    Defragment continuously, and move every small allocation.",
            "LOADAOF",
            "    Flush all databases and load the append-only file.",
            "LOG <message>",
            "    Write <message> to the log.",
            "HTSTATS <dbid> [full]",
            "    Return the hash table statistics of a database.",
            "HTSTATS-KEY <key> [full]",
            "    Return the hash table statistics of a value.",
            "LISTPACK <key>",
            "    Return the size and entry count of a listpack-encoded value.",
            "MALLCTL <name>",
            "    Return the value of a numeric allocator setting or statistic.",
            "MALLCTL-STR <name> VOID",
            "    Invoke an allocator operation.",
            "OBJECT <key> [fast]",
            "    Return low-level details of a key and its value.",
            "PANIC",
            "    Crash the server with a panic.",
            "PAUSE-CRON <0|1>",
            "    Pause or resume periodic maintenance.",
            "POPULATE <count> [<prefix>] [<size>]",
            "    Create <count> string keys named key:<num> or <prefix>:<num>.",
            "PROTOCOL <type>",
            "    Return a sample reply of the given protocol type: string, integer, double, \
             bignum,",
            "    null, array, set, map, attrib, push, verbatim, true, false.",
            "QUICKLIST-PACKED-THRESHOLD <size>",
            "    Store list elements of at least <size> bytes in their own node (0: default).",
            "RELOAD [<option> ...]",
            "    Save the RDB file and load it again while all clients wait. Options:",
            "    * MERGE: replace keys that already exist.",
            "    * NOFLUSH: keep keys that are not in the file.",
            "    * NOSAVE: load the existing file without saving first.",
            "REPLICATE <command> [<arg> ...]",
            "    Propagate a command to replicas without executing it. Their data may diverge.",
            "REPLYBUFFER PEAK-RESET-TIME <NEVER|RESET|milliseconds>",
            "    Set how long the peak size of a client's reply buffer is remembered.",
            "REPLYBUFFER RESIZING <0|1>",
            "    Enable or disable automatic resizing of reply buffers.",
            "RESTART [<milliseconds>]",
            "    Shut down like SHUTDOWN NOW, then restart after the given delay.",
            "SDSLEN <key>",
            "    Return the lengths of a key and its string value.",
            "SEGFAULT",
            "    Crash the server with a segmentation fault.",
            "SET-ACTIVE-EXPIRE <0|1>",
            "    Enable or disable active expiry. Keys still expire when they are accessed.",
            "SET-DISABLE-DENY-SCRIPTS <0|1>",
            "    Allow scripts to run commands that are normally denied to them.",
            "SET-SKIP-CHECKSUM-VALIDATION <0|1>",
            "    Allow RESTORE to accept payloads with an invalid checksum.",
            "SLEEP <seconds>",
            "    Block the server for <seconds>, which may be fractional.",
            "SLOTMIGRATION PREVENT-FAILOVER <0|1>",
            "    Stop a slot import before this node takes ownership of the slots.",
            "SLOTMIGRATION PREVENT-PAUSE <0|1>",
            "    Stop a slot export before it pauses writes for the handover.",
            "STRINGMATCH-LEN <pattern> <string>",
            "    Return whether a glob-style pattern matches a string.",
        ],
    );
}
