//! Pub/Sub: notify all instances of an application when a setting changes.
//!
//! A message is lost if a subscriber is disconnected when it is published. The message therefore
//! only names the setting, and subscribers read the new value from its key. They also read it after
//! a gap, because they may have missed a message.

use tsubame_client::{Client, Event, Result, Subscription};

async fn set_greeting(client: &Client, greeting: &str) -> Result<()> {
    client.set("greeting", greeting).await?;
    // In a cluster, the count includes only the subscribers on one node.
    let _listeners: u64 = client.publish("changed", "greeting").await?;
    Ok(())
}

/// Waits until the greeting may have changed, and returns its current value.
async fn next_greeting(client: &Client, changes: &mut Subscription) -> Result<Option<String>> {
    while let Some(event) = changes.next().await {
        match event {
            Event::Message(message) if message.payload == "greeting" => break,
            Event::Gap { .. } => break,
            _ => {} // not about the greeting
        }
    }
    client.get("greeting").as_().await
}

pub async fn show(client: &Client) -> Result<()> {
    let mut changes = client.subscribe("changed").await?;
    set_greeting(client, "hello").await?;
    assert_eq!(next_greeting(client, &mut changes).await?.as_deref(), Some("hello"));
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    show(&Client::connect("redis://127.0.0.1:6379").await?).await
}
