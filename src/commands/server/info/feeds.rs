//! The feeds section of INFO: the outbox and the stream of each change feed.

use tsubame_storage::feed::{FeedStats, Outbox};

use super::{InfoWriter, list_item};

/// Has a line for each feed that is defined here or on the primary, or has undelivered records.
pub(super) fn feeds(out: &mut InfoWriter<'_>) {
    out.section("Feeds");
    let (outboxes, now_ms) = (&out.server.engine.store.outboxes, out.now_ms);
    let feeds = out.server.config.change_feed.all();
    feeds.iter().for_each(|feed| outboxes.with(feed.db, feed.stream.as_bytes(), |_| ()));
    let is_defined =
        |it: &Outbox| feeds.iter().any(|feed| feed.has_stream(it.stream.db, &it.stream.key));
    let is_listed = |it: &&Outbox| is_defined(it) || it.is_declared || !it.is_empty();
    let describe = |outbox: &Outbox| {
        let FeedStats {
            dropped,
            appended,
            gaps,
            trimmed,
            trimmed_unread,
            trimmed_pending,
            length,
            lag,
            lag_ms,
            ..
        } = outbox.stats;
        let (stream, error) = (&outbox.stream, outbox.error.clone().filter(|_| !outbox.is_empty()));
        let status = match is_defined(outbox) {
            _ if error.is_some() => "failing",
            true if outbox.is_stalled() => "stalled",
            true if outbox.expiry.is_full() => "full",
            true => "ok",
            false => "undefined",
        };
        let is_shown = out.key_filter.shows(stream.db, &stream.key);
        let line = format!(
            "db={},pending={},pending_bytes={},pending_age_ms={},dropped={dropped},\
             appended={appended},trimmed={trimmed},trimmed_unread={trimmed_unread},\
             trimmed_pending={trimmed_pending},gaps={gaps},length={length},\
             lag={lag},lag_ms={lag_ms},status={status},stream={}",
            stream.db,
            outbox.len(),
            outbox.bytes(),
            outbox.oldest().map_or(0, |record| now_ms.saturating_sub(record.time_ms())),
            if is_shown { list_item(&String::from_utf8_lossy(&stream.key)) } else { "?".into() },
        );
        (line, error.filter(|_| is_shown))
    };
    let lines = outboxes
        .with_all(|outboxes| Vec::from_iter(outboxes.iter().filter(is_listed).map(describe)));
    for (index, (line, error)) in lines.into_iter().enumerate() {
        out.field(format!("feed_{index}"), line);
        error.into_iter().for_each(|it| out.field(format!("feed_{index}_error"), list_item(&it)));
    }
}
