//! A fixed-window rate limiter that is shared by all instances of an application.

use tsubame_client::{Client, Result, commands};

/// Counts a request and returns `true` if it is among the first `max` in the current window. A
/// window starts with its first request and lasts `seconds`.
async fn is_allowed(client: &Client, user: &str, max: i64, seconds: u32) -> Result<bool> {
    let key = format!("requests:{user}");
    // Use a transaction, because a counter without an expiry would block the user forever.
    let mut transaction = client.atomic();
    let count = transaction.push(commands::incr(&key));
    transaction.push(commands::expire(&key, seconds).nx()); // NX: only if it has no expiry
    Ok(transaction.run().await?.take(count)? <= max)
}

pub async fn show(client: &Client) -> Result<()> {
    for _ in 0..3 {
        assert!(is_allowed(client, "ada", 3, 60).await?);
    }
    assert!(!is_allowed(client, "ada", 3, 60).await?, "the fourth request exceeds the limit");
    assert!(is_allowed(client, "ben", 3, 60).await?, "each user has a separate limit");
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    show(&Client::connect("redis://127.0.0.1:6379").await?).await
}
