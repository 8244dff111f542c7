//! Cache-aside: cache values with a TTL when they are read, and delete them when they change.

use std::collections::HashMap;
use std::time::Duration;

use tsubame_client::{Client, Result};

/// A stand-in for your database, which is the source of truth.
#[derive(Default)]
struct Database {
    names: HashMap<u64, String>,
    reads: u32,
}

impl Database {
    fn name(&mut self, user: u64) -> String {
        self.reads += 1;
        self.names[&user].clone()
    }
}

/// Returns a user's name from the cache, or loads it from the database on a miss.
async fn name(client: &Client, database: &mut Database, user: u64) -> String {
    let key = format!("user:{user}:name");
    // Treat a cache error as a miss. An unavailable cache then only makes reads slower.
    let cached = client.get(&key).timeout(Duration::from_millis(100)).as_::<Option<String>>().await;
    if let Ok(Some(name)) = cached {
        return name;
    }
    let name = database.name(user);
    // A read that races with an update can cache the old name. The TTL limits that to five minutes.
    let _ = client.set(&key, &name).ex(300).await;
    name
}

/// Updates the database first, and then invalidates the cached name.
async fn rename(client: &Client, database: &mut Database, user: u64, name: &str) -> Result<()> {
    database.names.insert(user, name.to_owned());
    client.del(format!("user:{user}:name")).await?;
    Ok(())
}

pub async fn show(client: &Client) -> Result<()> {
    let mut database = Database::default();
    rename(client, &mut database, 7, "Ada").await?;
    for _ in 0..10 {
        assert_eq!(name(client, &mut database, 7).await, "Ada");
    }
    assert_eq!(database.reads, 1);

    rename(client, &mut database, 7, "Ada L.").await?;
    assert_eq!(name(client, &mut database, 7).await, "Ada L.");
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    show(&Client::connect("redis://127.0.0.1:6379").await?).await
}
