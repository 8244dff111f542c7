//! Cache-aside: cache values with a TTL when they are read, and delete them when they change.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tsubame_client::{CacheAside, Client};

/// Any error type works if it implements `From<tsubame_client::Error>`.
type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// A stand-in for your database, which is the source of truth.
#[derive(Default)]
struct Database {
    names: Mutex<HashMap<u64, String>>,
    reads: AtomicU32,
}

impl Database {
    async fn name(&self, user: u64) -> Result<String> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        Ok(self.names.lock().await.get(&user).ok_or("no such user")?.clone())
    }
}

/// Returns a user's name from the cache, or loads it from the database on a miss.
async fn name(cache: &CacheAside, database: &Database, user: u64) -> Result<String> {
    match cache.get_or_load(format!("user:{user}:name"), || database.name(user)).await {
        // Bypass an unavailable cache only if the database can serve all reads.
        Err(error) if error.is::<tsubame_client::Error>() => database.name(user).await,
        result => result,
    }
}

/// Updates the database first, and then invalidates the cached name.
async fn rename(cache: &CacheAside, database: &Database, user: u64, name: &str) -> Result<()> {
    database.names.lock().await.insert(user, name.to_owned());
    Ok(cache.invalidate(format!("user:{user}:name")).await?)
}

pub async fn show(client: &Client) -> Result<()> {
    let cache = CacheAside::new(client, Duration::from_secs(300));
    let database = Database::default();
    rename(&cache, &database, 7, "Ada").await?;

    // Concurrent misses share one load, even if they are in different processes.
    let (first, second) = tokio::try_join!(name(&cache, &database, 7), name(&cache, &database, 7))?;
    assert_eq!([first, second], ["Ada", "Ada"]);
    assert_eq!(database.reads.load(Ordering::Relaxed), 1);

    rename(&cache, &database, 7, "Ada L.").await?;
    assert_eq!(name(&cache, &database, 7).await?, "Ada L.");
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    show(&Client::connect("redis://127.0.0.1:6379").await?).await
}
