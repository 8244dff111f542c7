//! A reliable job queue that loses no jobs when a worker crashes.
//!
//! A worker moves each job from the queue to its own processing list, and removes it when the job
//! is done. On startup, it requeues any jobs that a crash left in that list. Each job therefore
//! runs at least once, and may run more than once.

use tsubame_client::{Client, Result};

/// The hash tag `{mail}` puts all lists of the queue in one cluster slot, which `LMOVE` requires.
const QUEUE: &str = "{mail}:jobs";

/// Processes jobs until the queue has been empty for one second. A long-running worker would pass a
/// timeout of 0 to wait indefinitely.
async fn run_worker(client: &Client, worker: &str, done: &mut Vec<String>) -> Result<()> {
    let processing = format!("{{mail}}:taken:{worker}");
    while client.lmove(&processing, QUEUE, "RIGHT", "LEFT").await?.is_some() {}

    while let Some(job) = client.blocking().blmove(QUEUE, &processing, "LEFT", "RIGHT", 1).await? {
        done.push(String::from_utf8_lossy(&job).into_owned()); // send the email here
        client.lrem(&processing, 1, &job).await?;
    }
    Ok(())
}

pub async fn show(client: &Client) -> Result<()> {
    client.rpush(QUEUE, ["to ada", "to ben"]).await?;
    client.rpush(QUEUE, "to cleo").await?;

    // Simulate a worker that takes a job and crashes.
    client.lmove(QUEUE, "{mail}:taken:one", "LEFT", "RIGHT").await?;

    let mut done = Vec::new();
    run_worker(client, "one", &mut done).await?;
    assert_eq!(done, ["to ada", "to ben", "to cleo"]);
    assert_eq!(client.exists([QUEUE, "{mail}:taken:one"]).await?, 0);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    show(&Client::connect("redis://127.0.0.1:6379").await?).await
}
