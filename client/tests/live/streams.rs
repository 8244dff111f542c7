//! The typed replies and options of the stream commands.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use tsubame_client::streams::{ChangeValue, Entry, FeedEntry, StreamId, Trim};
use tsubame_client::{Client, Slot, commands};

use crate::on_both_servers;
use crate::support::{MAX_WAIT, Server, tsubame, wait_until};

on_both_servers! {
    entries_are_added_read_and_trimmed,
    pending_entries_are_listed_and_claimed,
    xinfo_replies_are_typed,
}

const HOUR_MS: u64 = 3_600_000;

pub(crate) fn id(ms: u64) -> StreamId {
    StreamId::new(ms, 0)
}

fn ids(entries: &[Entry]) -> Vec<u64> {
    entries.iter().map(|entry| entry.id.ms).collect()
}

/// Starts a server whose stream `x` has the entries `1-0` to `<count>-0`.
pub(crate) async fn start_with_entries(binary: &Path, count: u64) -> (Server, Client) {
    let server = Server::start(binary, &["--stream-node-max-entries", "2"]);
    let builder = Client::builder().seed(&server.addr()).unwrap().timeout(MAX_WAIT);
    let client = builder.connect().await.unwrap();
    for ms in 1..=count {
        assert_eq!(client.xadd("x", id(ms), ("n", ms)).await.unwrap(), id(ms));
    }
    (server, client)
}

async fn entries_are_added_read_and_trimmed(binary: &Path) {
    let (_server, client) = start_with_entries(binary, 9).await;
    let page = client.xrange("x", id(2).exclusive(), "+").count(2).await.unwrap();
    assert_eq!(ids(&page), [3, 4]);
    assert_eq!((page[0].get("n").unwrap().as_ref(), page[0].get("m")), (&b"3"[..], None));
    assert_eq!(ids(&client.xrevrange("x", "+", "-").count(2).await.unwrap()), [9, 8]);

    client.xadd("y", id(1), [("a", 1), ("a", 2)]).await.unwrap();
    let read = client.xread([("x", id(6)), ("y", id(0))]).count(2).await.unwrap();
    assert_eq!(ids(&read[&b"x"[..]]), [7, 8]);
    assert_eq!(read[&b"y"[..]][0].fields, [("a".into(), "1".into()), ("a".into(), "2".into())]);
    assert!(client.xread(("x", id(9))).await.unwrap().is_empty());
    let read = client.blocking().xread_block(0, ("x", 0)).count(1).await.unwrap();
    assert_eq!(ids(&read[&b"x"[..]]), [1]);
    let blocking = client.blocking().timeout(MAX_WAIT * 2);
    let read = blocking.xread_block(0, ("x", "$")).timeout(Duration::from_millis(1));
    let read = tokio::time::timeout(MAX_WAIT, read).await.unwrap();
    assert_eq!(read.unwrap_err().kind(), "timeout");

    // Approximate trimming removes whole nodes, which hold two entries on this server.
    assert_eq!(client.xtrim("x", Trim::max_len(8).approximate()).await.unwrap(), 0);
    assert_eq!(client.xtrim("x", Trim::max_len(0).limit(2)).await.unwrap(), 2);
    assert_eq!(client.xtrim("x", Trim::min_id(id(4))).await.unwrap(), 1);
    let add = |key| commands::xadd(key, id(10), ("n", 10)).trim(Trim::max_len(3)).nomkstream();
    assert_eq!(add("missing").with(&client).await.unwrap(), None);
    assert_eq!(add("x").with(&client).await.unwrap(), Some(id(10)));
    assert_eq!(ids(&client.xrange("x", "-", "+").await.unwrap()), [8, 9, 10]);
}

#[tokio::test]
async fn entries_of_a_change_feed_are_typed() {
    let Some(binary) = tsubame() else { return };
    let server = Server::start(&binary, &["--change-feed", "feed"]);
    let client = Client::builder().seed(&server.addr()).unwrap().connect().await.unwrap();
    let lines = "FLUSHALL, SET s text PXAT 9000000000000, HSET h a 1, JSON.SET j $ [1], RPUSH l a, \
                 RENAME l m, DEL s";
    for (name, args) in lines.split(", ").map(|it| it.split_once(' ').unwrap_or((it, "SYNC"))) {
        args.split(' ').fold(client.cmd(name), |command, arg| command.arg(arg)).await.unwrap();
    }
    wait_until("all entries exist", async || client.xlen("feed").await.unwrap() == 8).await;
    let entries = client.xrange("feed", "-", "+").await.unwrap();
    let mut entries = entries.iter().map(|entry| FeedEntry::try_from(entry).unwrap());
    assert!(matches!(entries.next(), Some(FeedEntry::Flush { slots: None, .. })));
    let expires = Some(UNIX_EPOCH + Duration::from_secs(9_000_000_000));
    for expected in [
        ("set", "s", expires, ChangeValue::String("text".into()), false),
        ("hset", "h", None, ChangeValue::Hash(vec![("a".into(), "1".into())]), false),
        ("json.set", "j", None, ChangeValue::Json("[1]".into()), false),
        ("rpush", "l", None, ChangeValue::Omitted("type".into()), false),
        ("rename_from", "l", None, ChangeValue::None, true),
        ("rename_to", "m", None, ChangeValue::Omitted("type".into()), false),
        ("del", "s", expires, ChangeValue::String("text".into()), true),
    ] {
        let Some(FeedEntry::Change(it)) = entries.next() else { panic!("{expected:?}") };
        let key = str::from_utf8(&it.key).unwrap();
        assert_eq!((&*it.event, key, it.expires, it.value.clone(), it.removes_key()), expected);
        assert!(it.time.elapsed().unwrap() < MAX_WAIT);
    }

    let entry = |fields: &[(&'static str, &'static str)]| {
        let fields = fields.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        FeedEntry::try_from(&Entry { id: id(1), fields })
    };
    let flush = entry(&[("id", "1"), ("event", "flush"), ("slots", "0-5 9")]).unwrap();
    let ranges = [(0, 5), (9, 9)].map(|(a, b)| (Slot::new(a).unwrap(), Slot::new(b).unwrap()));
    assert_eq!(flush, FeedEntry::Flush { id: "1".into(), slots: Some(ranges.into()) });
    let gap =
        entry(&[("id", "1"), ("event", "gap"), ("reason", "overflow"), ("g:slow", "")]).unwrap();
    assert_eq!(
        gap,
        FeedEntry::Gap { id: "1".into(), reason: "overflow".into(), groups: vec!["slow".into()] }
    );
    let value = |rest: &[_]| {
        let head = [("id", "1"), ("time", "1"), ("event", "any"), ("key", "k")];
        let Ok(FeedEntry::Change(it)) = entry(&[&head, rest].concat()) else { panic!("{rest:?}") };
        it.value
    };
    let (changed, removed) = (vec![("a".into(), "1".into())], vec!["b".into()]);
    let partial = value(&[("type", "hash"), ("f:a", "1"), ("r:b", ""), ("omitted", "unchanged")]);
    assert_eq!(partial, ChangeValue::HashChanges { changed, removed });
    assert_eq!(value(&[("type", "set"), ("m:a", "")]), ChangeValue::Members(vec!["a".into()]));
    assert!(entry(&[("item", "tea")]).unwrap_err().to_string().contains("change feed"));
}

async fn pending_entries_are_listed_and_claimed(binary: &Path) {
    let (_server, client) = start_with_entries(binary, 6).await;
    client.xgroup_create("x", "g", 0).await.unwrap();
    let summary = client.xpending("x", "g").await.unwrap();
    assert_eq!((summary.count, summary.min_id, summary.consumers), (0, None, vec![]));

    let read = client.xreadgroup("g", "a", ("x", ">")).count(4).await.unwrap();
    assert_eq!(ids(&read[&b"x"[..]]), [1, 2, 3, 4]);
    let read = client.blocking().xreadgroup_block("g", "a", 0, ("x", ">")).noack().count(1);
    assert_eq!(ids(&read.await.unwrap()[&b"x"[..]]), [5]);
    let claimed = client.xclaim("x", "g", "b", 0, id(2)).idle(HOUR_MS).retrycount(7);
    assert_eq!(ids(&claimed.await.unwrap()), [2]);
    let summary = client.xpending("x", "g").await.unwrap();
    assert_eq!((summary.count, summary.min_id, summary.max_id), (4, Some(id(1)), Some(id(4))));
    assert_eq!(summary.consumers, [("a".into(), 3), ("b".into(), 1)]);

    let range = || client.xpending_range("x", "g", "-", "+", 10);
    let idle = range().idle(HOUR_MS).await.unwrap();
    assert_eq!((idle.len(), idle[0].id, idle[0].delivery_count), (1, id(2), 7));
    assert!(idle[0].consumer == "b" && idle[0].idle >= Duration::from_millis(HOUR_MS));
    assert_eq!(range().consumer("a").idle(0).await.unwrap().len(), 3);

    client.xdel("x", id(3)).await.unwrap();
    let own = &client.xreadgroup("g", "a", ("x", 0)).await.unwrap()[&b"x"[..]];
    assert_eq!(own.iter().map(Entry::is_deleted).collect::<Vec<_>>(), [false, true, false]);
    let first = client.xautoclaim("x", "g", "c", 0, 0).count(2).await.unwrap();
    assert_eq!((ids(&first.claimed), first.next), (vec![1, 2], Some(id(3))));
    let rest = client.xautoclaim("x", "g", "c", 0, id(3)).justid().await.unwrap();
    assert_eq!((rest.claimed, rest.deleted, rest.next), (vec![id(4)], vec![id(3)], None));

    let forced = client.xclaim("x", "g", "d", 0, id(6)).force().time(1).lastid(id(6)).justid();
    assert_eq!(forced.await.unwrap(), [id(6)]);
    assert_eq!(range().idle(HOUR_MS).await.unwrap()[0].id, id(6));
    assert_eq!(client.xinfo_groups("x").await.unwrap()[0].last_delivered_id, id(6));
}

async fn xinfo_replies_are_typed(binary: &Path) {
    let (_server, client) = start_with_entries(binary, 5).await;
    client.xgroup_create("x", "g", 0).await.unwrap();
    client.xreadgroup("g", "a", ("x", ">")).count(1).await.unwrap();
    client.xgroup_createconsumer("x", "g", "b").await.unwrap();
    let group = &client.xinfo_groups("x").await.unwrap()[0];
    assert_eq!((&group.name[..], group.consumers, group.pending), (&b"g"[..], 2, 1));
    assert_eq!((group.last_delivered_id, group.entries_read, group.lag), (id(1), Some(1), Some(4)));
    let consumers = client.xinfo_consumers("x", "g").await.unwrap();
    let consumers: Vec<_> =
        consumers.iter().map(|it| (&it.name[..], it.pending, it.inactive.is_some())).collect();
    assert_eq!(consumers, [(&b"a"[..], 1, true), (&b"b"[..], 0, false)]);

    client.xdel("x", id(3)).await.unwrap();
    assert_eq!(client.xinfo_groups("x").await.unwrap()[0].lag, None);
    let info = client.xinfo_stream("x").await.unwrap();
    assert_eq!((info.length, info.groups, info.entries_added), (4, 1, Some(5)));
    assert_eq!((info.last_generated_id, info.max_deleted_entry_id), (id(5), Some(id(3))));
    assert_eq!((info.first_entry.unwrap().id, info.last_entry.unwrap().id), (id(1), id(5)));
    client.xtrim("x", Trim::max_len(0)).await.unwrap();
    let info = client.xinfo_stream("x").await.unwrap();
    assert_eq!((info.length, info.first_entry, info.last_entry), (0, None, None));
}
