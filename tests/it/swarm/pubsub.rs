//! Clients that cause a message without waiting for the reply to their `SUBSCRIBE`.

use std::io;
use std::time::Duration;

use rand::Rng;
use rand::rngs::StdRng;

use super::deployment::{command, exchange};
use super::plan::{Feature, Plan};
use crate::support::{Client, Reply};

/// Subscribes to the events of a new key, publishes on that channel or writes the key, and checks
/// that the message arrives once. An error means that a connection was closed.
pub(super) fn join_and_publish(
    plan: &Plan,
    port: u16,
    key: &str,
    rng: &mut StdRng,
) -> io::Result<()> {
    let (subscriber, publisher) = (&mut Client::connect(port)?, &mut Client::connect(port)?);
    let channel = format!("__keyspace@0__:{key}");
    let commands = match rng.random_range(0..3) {
        // Fault injection may suspend the connection before it publishes.
        0 => vec![command!["SUNION", key, key], command!["PUBLISH", channel, "set"]],
        1 => vec![command!["MULTI"], command!["PUBLISH", channel, "set"], command!["EXEC"]],
        _ => vec![command!["SET", key, 1], command!["DEL", key]],
    };
    // A server that is starting delays all commands.
    exchange(subscriber, &[command!["PING"]])?;
    subscriber.send(&["SUBSCRIBE", &channel])?;
    std::thread::sleep(Duration::from_millis(1));
    let replies = exchange(publisher, &commands)?;
    let is_refused = |reply: &Reply| matches!(reply, Reply::Error(_));
    // A paused subscription is exempt. A client that a demotion has killed publishes nothing.
    if replies.iter().any(is_refused) || plan.has(Feature::Pause) {
        return Ok(());
    }
    exchange(publisher, &[command!["PING"]])?;
    subscriber.send(&["RESET"])?;
    let mut received = Vec::new();
    while received.last().is_none_or(|reply| reply != "+RESET") {
        let reply = subscriber.read()?;
        if is_refused(&reply) {
            return Ok(());
        }
        received.push(reply.to_string());
    }
    let messages = received.iter().filter(|reply| reply.ends_with("\"set\"]")).count();
    assert_eq!(messages, 1, "{commands:?}: {received:?}");
    Ok(())
}
