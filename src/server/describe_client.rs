//! Formats a client as a line of CLIENT LIST.

use std::sync::atomic::Ordering::Relaxed;

use tsubame_base::Identity;

use crate::pubsub::Tracker;
use crate::server::Server;
use crate::session::{ClientFlags, ClientInfo, REPLY_BUFFER_BYTES_MAX};

/// The letters of the `flags` field, in display order.
pub const FLAG_LETTERS: [(char, ClientFlags); 18] = [
    ('S', ClientFlags::REPLICA),
    ('O', ClientFlags::MONITOR),
    ('M', ClientFlags::REPLAY),
    ('P', ClientFlags::PUBSUB),
    ('x', ClientFlags::MULTI),
    ('b', ClientFlags::BLOCKED.union(ClientFlags::POSTPONED)),
    ('t', ClientFlags::TRACKING),
    ('R', ClientFlags::REDIRECT_BROKEN),
    ('B', ClientFlags::BROADCAST),
    ('c', ClientFlags::CLOSE_AFTER_REPLY),
    ('A', ClientFlags::CLOSE_ASAP),
    ('U', ClientFlags::UNIX_SOCKET),
    ('r', ClientFlags::READONLY),
    ('e', ClientFlags::NO_EVICT),
    ('T', ClientFlags::NO_TOUCH),
    ('I', ClientFlags::IMPORT_SOURCE),
    ('E', ClientFlags::SLOT_EXPORT),
    ('i', ClientFlags::SLOT_IMPORT),
];

/// Returns the `flags` field of a client, which is `N` if no flag is set.
pub fn flag_letters(flags: ClientFlags) -> String {
    let letters: String = FLAG_LETTERS
        .iter()
        .filter(|(_, flag)| flags.intersects(*flag))
        .map(|(letter, _)| letter)
        .collect();
    if letters.is_empty() { "N".to_owned() } else { letters }
}

pub fn capabilities(flags: ClientFlags) -> &'static str {
    if flags.intersects(ClientFlags::CAPA_REDIRECT) { "r" } else { "" }
}

/// Returns the CLIENT LIST line of a client, without the trailing newline.
pub fn describe_client(server: &Server, info: &ClientInfo, now_ms: u64) -> String {
    let names = info.names.lock().clone();
    let flags = info.flags();
    let seconds_since = |ms: u64| now_ms.saturating_sub(ms) / 1000;
    let text = |bytes: &[u8]| String::from_utf8_lossy(truncate_at_nul(bytes)).into_owned();
    let (query, free) = (info.query_bytes.load(Relaxed), info.query_free.load(Relaxed));
    let (args, multi) = (info.args_bytes.load(Relaxed), info.multi_bytes.load(Relaxed));
    let output = info.output_bytes.load(Relaxed);
    let total = info.memory.load(Relaxed);
    let tracker = flags
        .intersects(ClientFlags::TRACKING)
        .then(|| server.messaging.trackers.get(info.id))
        .flatten();
    let (buffer_capacity, peak) =
        (info.reply_buffer_bytes.load(Relaxed), info.reply_peak.load(Relaxed));
    // Report the output as Valkey would store it: a fixed reply buffer, then a list for the rest.
    let in_buffer = output.min(u64::from(REPLY_BUFFER_BYTES_MAX));
    let in_list = output - in_buffer;
    let list_len = in_list.div_ceil(u64::from(REPLY_BUFFER_BYTES_MAX));
    let command = match info.last_command.load(Relaxed) {
        0 => "NULL",
        id => server.commands.all()[id as usize - 1].full_name.as_str(),
    };
    // Some clients fail on a field that their server does not have.
    let (capa, output_parts, thread, reads) = match server.config.identity() {
        Identity::Redis => {
            let (reads, commands) = (info.reads.load(Relaxed), info.commands.load(Relaxed));
            (
                String::new(),
                format!(" omem-shared=0 omem-unshared={in_list}"),
                " io-thread=0",
                format!(
                    " read-events={reads} avg-pipeline-len-sum={commands} avg-pipeline-len-cnt={reads}"
                ),
            )
        }
        Identity::Valkey => {
            (format!(" capa={}", capabilities(flags)), String::new(), "", String::new())
        }
    };
    format!(
        "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={}{capa} db={} sub={} psub={} \
         ssub={} multi={} watch={} qbuf={query} qbuf-free={free} argv-mem={args} \
         multi-mem={multi} rbs={buffer_capacity} rbp={peak} obl={in_buffer} oll={list_len} omem={in_list}{output_parts} \
         tot-mem={total} events={} cmd={command} user={} redir={} resp={} lib-name={} lib-ver={}{thread} \
         tot-net-in={} tot-net-out={} tot-cmds={}{reads}",
        info.id,
        info.addr,
        info.laddr,
        info.fd,
        text(&names.name),
        seconds_since(info.created_ms),
        seconds_since(info.last_active_ms.load(Relaxed)),
        flag_letters(flags),
        info.db.load(Relaxed),
        info.channels.load(Relaxed),
        info.patterns.load(Relaxed),
        info.shard_channels.load(Relaxed),
        info.multi.load(Relaxed),
        info.watched.load(Relaxed),
        if output > 0 { "rw" } else { "r" },
        text(&names.user),
        redirect_id(tracker.as_deref()),
        info.resp.load(Relaxed),
        text(&names.lib_name),
        text(&names.lib_version),
        info.net_in.load(Relaxed),
        info.net_out.load(Relaxed),
        info.commands.load(Relaxed),
    )
}

/// Returns the part of a name before the first NUL, which is all that Valkey shows in CLIENT LIST.
pub fn truncate_at_nul(name: &[u8]) -> &[u8] {
    name.split(|&byte| byte == 0).next().unwrap_or_default()
}

/// Returns the ID of the client that invalidations are redirected to: 0 without redirection, -1 if
/// tracking is off.
pub fn redirect_id(tracker: Option<&Tracker>) -> i64 {
    tracker.map_or(-1, |tracker| tracker.redirect_id() as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: CLIENT LIST showed traced clients with a slot migration flag.
    #[test]
    fn traced_client_has_no_flag_letter() {
        assert_eq!(flag_letters(ClientFlags::TRACED), "N");
    }
}
