//! Invariants I9 and I19: with a healthy server, requests and messages wait instead of failing.

use std::path::Path;

use futures_util::future::{FutureExt, join_all, try_join_all};
use tsubame_client::{Event, Subscription, commands};

use crate::support::{MAX_WAIT, Server};

crate::on_both_servers! {
    requests_wait_for_capacity_in_order,
    subscription_stops_reading_instead_of_dropping,
}

async fn requests_wait_for_capacity_in_order(binary: &Path) {
    let server = Server::start(binary, &[]);
    let builder = server.builder().requests_per_connection_max(10).exclusive_connections_max(4);
    let client = builder.connect().await.unwrap();
    let counts = try_join_all((0..25).map(|_| client.incr("single").into_future())).await;
    assert_eq!(counts.unwrap(), (1..=25).collect::<Vec<_>>());

    let mut batch = client.batch();
    for _ in 0..1000 {
        batch.push(commands::incr("n"));
    }
    // One poll queues the first piece.
    let mut running = std::pin::pin!(batch.run());
    assert!(running.as_mut().now_or_never().is_none());
    let seen: i64 = client.get("n").as_().await.unwrap();
    assert!(seen < 1000, "a read does not wait for the whole batch");
    assert_eq!(running.await.all::<i64>().unwrap(), (1..=1000).collect::<Vec<_>>());

    join_all((0..200).map(async |key| {
        let mut watch = client.watch(key).await.unwrap();
        watch.push(commands::incr(key));
        watch.exec().await.unwrap();
    }))
    .await;
    assert_eq!(client.stats().exclusive_dials, 4);
}

async fn subscription_stops_reading_instead_of_dropping(binary: &Path) {
    let server = Server::start(binary, &[]);
    let client = server.builder().subscription_bytes_max(20_000).connect().await.unwrap();
    let mut news = client.subscribe("news").await.unwrap();
    let next = async |news: &mut Subscription| {
        tokio::time::timeout(MAX_WAIT, news.next()).await.unwrap().unwrap()
    };
    for count in [10_000, 250] {
        let mut batch = client.batch();
        for n in 0..count {
            batch.push(commands::publish("news", n));
        }
        batch.run().await.all::<()>().unwrap();
        if count == 250 {
            // The buffer is full, and the confirmation is behind the unread messages.
            news.handle().subscribe("sport").await.unwrap();
        }
        for n in 0..count {
            let event = next(&mut news).await;
            assert!(
                matches!(&event, Event::Message(it) if it.payload == n.to_string()),
                "{event:?}"
            );
        }
    }
    // The backlog of a reader that has stopped stays on the server, which eventually gives up.
    server.call(&["CONFIG", "SET", "client-output-buffer-limit", "pubsub 1mb 0 0"]);
    let (payload, mut sent) = (vec![0; 10_000], 0);
    while client.publish("news", &payload).await.unwrap() == 1 {
        sent += 1;
        assert!(sent < 20_000, "the client buffers without a limit");
    }
    while matches!(next(&mut news).await, Event::Message(_)) {}
}
