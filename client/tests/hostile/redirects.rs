//! Tests of redirections and retries.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;
use tsubame_client::{Error, Executed, NodeAddr, Route, Slot, TopologyEvent, commands};

use crate::server::{Action, MockCluster};
use crate::slot_moves::wait_for_event;

/// H7: a redirection loop stops at the hop limit and causes no flood of requests.
#[tokio::test(start_paused = true)]
async fn redirection_loop_stops_at_the_limit() {
    let cluster = MockCluster::start(3).await;
    let client = cluster.client().await;
    let ports = cluster.state().ports.clone();
    cluster.script(move |call| {
        let slot = Slot::of(call.args.first()?.as_bytes());
        let next = ports[(call.node + 1) % 3];
        (call.name == "GET")
            .then(|| Action::Reply(format!("-MOVED {slot} 127.0.0.1:{next}\r\n").into()))
    });
    let tasks: Vec<_> = (0..50)
        .map(|n| {
            let client = client.clone();
            tokio::spawn(async move { client.get(format!("key{n}")).await })
        })
        .collect();
    for task in tasks {
        let error = task.await.unwrap().unwrap_err();
        assert!(matches!(error, Error::TooManyRedirects { hops: 6, .. }), "{error:?}");
    }
    assert!(cluster.calls("GET") <= 50 * 6);
    assert!(cluster.calls("CLUSTER SLOTS") <= 3 + 3);
}

/// Invariant I13: no other command is sent between `ASKING` and its command. The mock checks this
/// after every `ASKING`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn asking_and_its_command_stay_together() {
    let cluster = MockCluster::start(2).await;
    let client = cluster.client().await;
    let slot = Slot::of(b"{moving}").get();
    let from = cluster.state().owner[usize::from(slot)];
    cluster.state().importing.insert(slot, 1 - from);
    let tasks: Vec<_> = (0..64)
        .map(|task| {
            let client = client.clone();
            tokio::spawn(async move {
                for n in 0..50 {
                    // Half of the tasks are redirected, the others keep both nodes busy.
                    let prefix = if task % 2 == 0 { "{moving}" } else { "other" };
                    client.incr(format!("{prefix}:{task}:{n}")).await.unwrap();
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    // New keys of the migrating slot are created on the importing node.
    assert_eq!(client.stats().ask, 32 * 50);
    let world = cluster.state();
    assert_eq!(world.executed.len(), 64 * 50);
    assert_eq!(
        world.calls.get("CLUSTER SLOTS"),
        Some(&2),
        "ASK should not trigger a topology refresh"
    );
}

/// Invariants I11 and I12: a redirected batch executes each command once, and the commands of one
/// slot in order.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_redirected_batch_keeps_its_order_and_repeats_nothing() {
    let cluster = MockCluster::start(3).await;
    let client = cluster.client().await;
    // Every second slot has moved, and one slot is migrating.
    {
        let mut world = cluster.state();
        let moved = |(slot, owner): (usize, &usize)| (*owner + slot % 2) % 3;
        world.owner = world.owner.iter().enumerate().map(moved).collect();
        let slot = Slot::of(b"{5}").get();
        let target = (world.owner[usize::from(slot)] + 1) % 3;
        world.importing.insert(slot, target);
    }
    let mut batch = client.batch();
    for n in 0..300 {
        batch.push(commands::set(format!("{{{}}}", n % 20), n));
    }
    for result in batch.run().await.into_results() {
        result.unwrap();
    }
    let world = cluster.state();
    assert_eq!(world.executed.len(), 300);
    let mut last: HashMap<String, usize> = HashMap::new();
    for call in &world.executed {
        let n: usize = call.args[1].parse().unwrap();
        let before = last.insert(call.args[0].clone(), n);
        assert!(before < Some(n), "{} after {before:?} in {}", n, call.args[0]);
    }
}

/// A write whose reply is lost is not retried, and the error says that it may have been executed. A
/// read is retried.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_idempotent_commands_are_retried() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    client.set("n", 0).await.unwrap();
    let hang_up_once = |name: &'static str| {
        let mut done = false;
        cluster.script(move |call| {
            let now = call.name == name && !std::mem::replace(&mut done, true);
            now.then_some(Action::ExecuteAndHangUp)
        });
    };
    hang_up_once("INCR");
    let error = client.incr("n").await.unwrap_err();
    assert!(matches!(error, Error::MaybeExecuted { .. }), "{error:?}");
    assert_eq!(error.executed(), Executed::Maybe);
    assert_eq!((cluster.calls("INCR"), cluster.state().data["n"].as_str()), (1, "1"));
    hang_up_once("GET");
    assert_eq!(client.get("n").as_::<i64>().await.unwrap(), 1);
    assert_eq!(cluster.calls("GET"), 2);
    hang_up_once("INCR");
    assert_eq!(
        client.incr("n").idempotent().await.unwrap(),
        3,
        "a command marked idempotent is retried"
    );
    hang_up_once("GET");
    let error = client.get("n").no_retry().await.unwrap_err();
    assert_eq!(error.executed(), Executed::Maybe);
}

/// H13: transient errors are retried with increasing backoff and trigger no topology refresh.
#[tokio::test(start_paused = true)]
async fn transient_errors_are_retried_with_backoff() {
    for code in ["TRYAGAIN", "LOADING", "CLUSTERDOWN", "MASTERDOWN"] {
        let cluster = MockCluster::start(1).await;
        let client = cluster.client().await;
        let deadline = Instant::now() + Duration::from_millis(400);
        cluster.script(move |call| {
            let answer = call.name == "INCR" && Instant::now() < deadline;
            answer.then(|| Action::Reply(format!("-{code} for now\r\n").into()))
        });
        assert_eq!(client.incr("n").await.unwrap(), 1, "{code}");
        assert!((3..=12).contains(&cluster.calls("INCR")), "{code}: {}", cluster.calls("INCR"));
        assert_eq!(cluster.calls("CLUSTER SLOTS"), 1, "{code}");
        cluster.script(move |call| {
            (call.name == "INCR").then(|| Action::Reply(format!("-{code} for ever\r\n").into()))
        });
        let start = Instant::now();
        let error = client.incr("n").timeout(Duration::from_millis(300)).await.unwrap_err();
        assert_eq!(error.code(), Some(code));
        assert!(start.elapsed() < Duration::from_millis(1000));
    }
}

/// H12, invariant I21: 1,000 slots move one by one under load. No command fails, each slot causes
/// about one `MOVED` per task at most, and topology requests stay within the budget.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_slots_move_under_load() {
    const TASKS: u64 = 16;
    let cluster = MockCluster::start(3).await;
    let start = Instant::now();
    let client = cluster.client().await;
    let keys: Vec<String> = {
        let mut by_slot: HashMap<u16, String> = HashMap::new();
        for n in 0.. {
            let key = format!("k{n}");
            let slot = Slot::of(key.as_bytes()).get();
            if slot < 1000 {
                by_slot.entry(slot).or_insert(key);
            }
            if by_slot.len() == 1000 {
                break;
            }
        }
        by_slot.into_values().collect()
    };
    let keys = Arc::new(keys);
    let stop = Arc::new(AtomicBool::new(false));
    let done = Arc::new(AtomicU64::new(0));
    let tasks: Vec<_> = (0..TASKS)
        .map(|task| {
            let (client, keys) = (client.clone(), keys.clone());
            let (stop, done) = (stop.clone(), done.clone());
            tokio::spawn(async move {
                let mut at = task as usize * 61;
                while !stop.load(Ordering::Relaxed) {
                    client.incr(&keys[at % 1000]).await.unwrap();
                    done.fetch_add(1, Ordering::Relaxed);
                    at += 7;
                }
            })
        })
        .collect();
    for slot in 0..1000u16 {
        cluster.state().importing.insert(slot, 1);
        if slot % 8 == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let mut world = cluster.state();
        world.importing.remove(&slot);
        world.owner[usize::from(slot)] = 1;
    }
    // Keep running until every slot has been used on its new owner.
    let moved = done.load(Ordering::Relaxed);
    while done.load(Ordering::Relaxed) < moved + 1000 * TASKS {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    stop.store(true, Ordering::Relaxed);
    for task in tasks {
        task.await.unwrap();
    }
    let (stats, done) = (client.stats(), done.load(Ordering::Relaxed));
    assert!(stats.moved <= 1000 * (TASKS + 1), "{stats:?}");
    let minutes = start.elapsed().as_secs() / 60 + 1; // 1, unless the machine is overloaded
    assert!(stats.topology_requests <= 3 + 15 * minutes, "{stats:?}");
    let sum: u64 = cluster.state().data.values().map(|value| value.parse::<u64>().unwrap()).sum();
    assert_eq!(sum, done, "each command was executed once");
}

/// A scan finds the keys of a slot that moves from a node that it has not scanned yet to one that
/// it has.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scan_finds_keys_that_move_to_a_scanned_node() {
    let cluster = MockCluster::start(3).await;
    let client = cluster.client().await;
    for n in 0..200 {
        client.set(format!("k{n}"), n).await.unwrap();
    }
    let mut scan = client.scan();
    let mut found = std::collections::HashSet::new();
    for _ in 0..100 {
        found.insert(scan.next().await.unwrap().unwrap());
    }
    // The first node has been scanned. Move all slots of the last node to it.
    cluster.state().owner.iter_mut().filter(|owner| **owner == 2).for_each(|owner| *owner = 0);
    while let Some(key) = scan.next().await {
        found.insert(key.unwrap());
    }
    assert_eq!(found.len(), 200);
}

/// A transaction is redirected as a unit and never leaves the connection inside `MULTI`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_is_redirected_as_a_unit() {
    let cluster = MockCluster::start(2).await;
    let client = cluster.client().await;
    let mut events = client.topology_events();
    let slot = Slot::of(b"{t}");
    for round in 1..=3 {
        if round == 2 {
            let owner = &mut cluster.state().owner[usize::from(slot.get())];
            *owner = 1 - *owner;
        }
        let mut atomic = client.atomic();
        let a = atomic.push(commands::incr("{t}a"));
        let b = atomic.push(commands::incr("{t}b"));
        let mut replies = atomic.run().await.unwrap();
        assert_eq!((replies.take(a).unwrap(), replies.take(b).unwrap()), (round, round));
        if round == 2 {
            // The slot map is updated asynchronously by the client's background task.
            wait_for_event(
                &mut events,
                |event| matches!(event, TopologyEvent::SlotsMoved(slots) if slots.contains(&slot)),
            )
            .await;
        }
    }
    assert_eq!(cluster.calls("EXEC"), 4, "one transaction should have been redirected");
    let mut wrong = client.atomic();
    wrong.push(commands::incr("a"));
    wrong.push(commands::incr("b"));
    assert!(matches!(wrong.run().await, Err(Error::CrossSlot)));
    assert_eq!(cluster.calls("EXEC"), 4, "a cross-slot transaction should not be sent");
}

/// An explicit route either applies, wherever the command is used, or is rejected before anything
/// is sent. Commands that change connection state are never sent on a shared connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn explicit_route_is_honoured_or_rejected() {
    let cluster = MockCluster::start(3).await;
    let client = cluster.client().await;
    let nodes = Arc::new(Mutex::new(Vec::new()));
    let seen = nodes.clone();
    cluster.script(move |call| {
        let answer = match call.name.as_str() {
            "ECHO" => "+x\r\n",
            "BLPOP" => "_\r\n",
            _ => return None,
        };
        seen.lock().unwrap().push(call.node);
        Some(Action::Reply(answer.into()))
    });
    let port = |node: usize| cluster.state().ports[node];
    let on = |node: usize| Route::Node(NodeAddr::new("127.0.0.1", port(node)));
    for node in 0..3 {
        let mut batch = client.batch();
        for _ in 0..4 {
            batch.push(commands::echo("x").on(on(node)));
        }
        batch.run().await.all::<String>().unwrap();
        assert_eq!(std::mem::take(&mut *nodes.lock().unwrap()), [node; 4]);
        client.blocking().run(commands::blpop(["k"], 1).on(on(node))).await.unwrap();
        assert_eq!(std::mem::take(&mut *nodes.lock().unwrap()), [node]);
    }
    let mut batch = client.batch();
    let everywhere = batch.push(commands::echo("x").on(Route::AllNodes));
    let refused = batch.run().await.take(everywhere);
    assert!(matches!(refused, Err(Error::NoRoute(_))), "{refused:?}");
    let mut atomic = client.atomic();
    atomic.push(commands::echo("x").on(on(0)));
    let refused = atomic.run().await;
    assert!(matches!(refused, Err(Error::NoRoute(_))), "{refused:?}");
    for route in [Route::AllNodes, Route::AllPrimaries, Route::AnyPrimary, on(1)] {
        let refused = client.cmd("SELECT").arg(1).on(route).await;
        assert!(matches!(refused, Err(Error::NoRoute(_))), "{refused:?}");
    }
    assert_eq!((cluster.calls("SELECT"), nodes.lock().unwrap().len()), (0, 0));
}

/// An explicitly routed command takes the same path inside and outside a batch. It follows
/// redirections and stays on the new node while it retries.
#[tokio::test(start_paused = true)]
async fn redirections_are_the_same_with_and_without_a_batch() {
    // Each case: name, whether the slot is migrating, the number of TRYAGAIN replies from the new
    // node, and the expected path as (node, sent after ASKING).
    type ExpectedPath<'a> = &'a [(usize, bool)];
    let (old, new) = (0, 1);
    let cases: [(&str, bool, u32, ExpectedPath<'_>); 4] = [
        ("MOVED", false, 0, &[(old, false), (new, false)]),
        (
            "MOVED, then TRYAGAIN",
            false,
            2,
            &[(old, false), (new, false), (new, false), (new, false)],
        ),
        ("ASK", true, 0, &[(old, false), (new, true)]),
        // The retry has no ASKING, so the new node redirects to the old one, which sends ASK again.
        (
            "ASK, then TRYAGAIN",
            true,
            1,
            &[(old, false), (new, true), (new, false), (old, false), (new, true)],
        ),
    ];
    for (case, moving, waits, expected_path) in cases {
        for batched in [false, true] {
            let cluster = MockCluster::start(3).await;
            let client = cluster.client().await;
            let slot = Slot::of(b"n").get();
            let on = Route::Node(NodeAddr::new("127.0.0.1", cluster.state().ports[old]));
            cluster.state().owner[usize::from(slot)] = if moving { old } else { new };
            if moving {
                cluster.state().importing.insert(slot, new);
            }
            let path = Arc::new(Mutex::new(Vec::new()));
            let (seen, mut remaining) = (path.clone(), waits);
            cluster.script(move |call| {
                if call.name != "INCR" || call.args[0] != "n" {
                    return None;
                }
                seen.lock().unwrap().push((call.node, call.asking));
                let waits = remaining > 0 && call.node == new;
                remaining -= u32::from(waits);
                waits.then(|| Action::Reply(b"-TRYAGAIN later\r\n".to_vec()))
            });
            let result = if batched {
                // The other commands of the batch are routed normally, even those of the same slot.
                let mut batch = client.batch();
                batch.push(commands::incr("{n}other"));
                let ticket = batch.push(commands::incr("n").on(on));
                batch.push(commands::incr("elsewhere"));
                let mut replies = batch.run().await;
                let result = replies.take(ticket);
                assert_eq!(cluster.state().executed.len(), 3, "{case}");
                result
            } else {
                client.incr("n").on(on).await
            };
            assert_eq!(result.unwrap(), 1, "{case}, batched: {batched}");
            assert_eq!(*path.lock().unwrap(), expected_path, "{case}, batched: {batched}");
        }
    }
}

/// Invariant I12 for a batch that is sent in pieces, here of one command each.
#[tokio::test(start_paused = true)]
async fn later_piece_of_a_batch_does_not_overtake_a_refused_command() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.builder().requests_per_connection_max(2).connect().await.unwrap();
    let mut refusal = Some(Action::Reply(b"-LOADING not yet\r\n".to_vec()));
    cluster.script(move |call| refusal.take_if(|_| call.name == "SET"));
    let mut batch = client.batch();
    batch.push(client.set("k", 1));
    batch.push(client.set("k", 2));
    batch.run().await.all::<()>().unwrap();
    assert_eq!(cluster.state().data["k"], "2");
}

/// Invariant I12: only the command whose key has been written since returns its error.
#[tokio::test(start_paused = true)]
async fn overtaken_command_of_a_batch_is_not_retried() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    let mut refusals = vec![Action::Reply(b"-TRYAGAIN not yet\r\n".to_vec()); 2];
    cluster.script(move |call| refusals.pop_if(|_| call.name == "SET"));
    let mut batch = client.batch().timeout(Duration::MAX);
    for (key, value) in [("{a}k", 1), ("{a}other", 1), ("{a}k", 2)] {
        batch.push(client.set(key, value));
    }
    let results = batch.run().await.into_results();
    assert!(matches!(results[..], [Err(Error::Server(_)), Ok(_), Ok(_)]), "{results:?}");
    assert_eq!(cluster.state().data["{a}k"], "2");
}
