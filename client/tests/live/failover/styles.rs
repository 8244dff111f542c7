//! The styles of use. Each reports the first time that it sees a *phase*, a number that only the
//! primary of that phase provides.

use std::time::{Duration, Instant};

use tokio::sync::mpsc::UnboundedSender;
use tokio::time::sleep;
use tsubame_client::streams::ConsumerEvent;
use tsubame_client::{Client, Event, Mode, Result, Script, commands};

/// In a cluster, `subscribe` uses a random node, so it runs several times.
pub(super) const ALL: [&str; 16] = [
    "write",
    "read",
    "batch",
    "atomic",
    "script",
    "watch",
    "wait",
    "blpop",
    "consumer",
    "cached",
    "publish",
    "ssubscribe",
    "subscribe",
    "subscribe",
    "subscribe",
    "subscribe",
];

const PHASE: &str = "{b}phase";
const PAUSE: Duration = Duration::from_millis(50);

/// Provides `phase` in every form, over a direct connection to the primary.
pub(super) async fn produce(primary: String, phase: i64) {
    let client = Client::builder().seed(&primary).unwrap().mode(Mode::Standalone);
    let client = client.connect_lazy().unwrap();
    // `PUBLISH` returns the number of subscribers.
    let mut subscribers = Vec::new();
    while subscribers.len() < phase as usize {
        subscribers.extend(client.subscribe("{b}count").await);
    }
    loop {
        let mut batch = client.batch();
        batch.push(commands::set(PHASE, phase));
        batch.push(commands::rpush("{b}jobs", phase));
        batch.push(commands::xadd("{b}events", format!("{phase}-*"), ("a", 1)));
        batch.push(commands::spublish("{b}room", phase));
        batch.push(commands::publish("news", phase));
        batch.run().await;
        sleep(2 * PAUSE).await;
    }
}

pub(super) async fn run(
    client: Client,
    style: &'static str,
    progress: UnboundedSender<(&'static str, i64, Instant)>,
) {
    let mut highest = 0;
    let mut report = |phase| {
        if phase > highest {
            highest = phase;
            progress.send((style, phase, Instant::now())).unwrap();
        }
    };
    loop {
        let _ = step(&client, style, &mut report).await;
        sleep(PAUSE).await;
    }
}

async fn step(client: &Client, style: &str, report: &mut impl FnMut(i64)) -> Result<()> {
    let write = commands::incrby(PHASE, 0);
    let phase = match style {
        "write" => write.with(client).await?,
        "read" => client.get(PHASE).as_().await?,
        "batch" => {
            let mut batch = client.batch();
            let ticket = batch.push(write);
            batch.run().await.take(ticket)?
        }
        "atomic" => {
            let mut transaction = client.atomic();
            let ticket = transaction.push(write);
            transaction.run().await?.take(ticket)?
        }
        "script" => {
            let script = Script::new("return redis.call('INCRBY', KEYS[1], 0)");
            script.call(client).key(PHASE).run().await?
        }
        "watch" => {
            let mut watch = client.watch("{b}cart").await?;
            let ticket = watch.push(write);
            watch.exec().await?.take(ticket)?
        }
        "wait" => write.with(client).wait(0, 100).await?,
        "cached" => client.cached(Duration::MAX).run(commands::get(PHASE).as_()).await?,
        "publish" => client.publish("{b}count", "").as_().await?,
        "blpop" => loop {
            report(client.blocking().blpop("{b}jobs", 0).as_::<(String, i64)>().await?.1);
        },
        "consumer" => {
            let mut consumer = client.consumer("{b}events", "group", "worker").start().await?;
            loop {
                if let ConsumerEvent::Entry(delivery) = consumer.next().await? {
                    report(delivery.entry.id.to_string()[..1].parse().unwrap());
                    delivery.ack().await?;
                }
            }
        }
        _ => {
            let mut subscription = match style {
                "subscribe" => client.subscribe("news").await?,
                _ => client.ssubscribe("{b}room").await?,
            };
            loop {
                if let Event::Message(message) = subscription.next().await.unwrap() {
                    report(str::from_utf8(&message.payload).unwrap().parse().unwrap());
                }
            }
        }
    };
    report(phase);
    Ok(())
}
