//! A leaderboard on a sorted set: the top players, and the players ranked next to a given one.

use tsubame_client::{Client, Result};

const BOARD: &str = "scores";

/// Returns the top `count` players and their scores.
async fn top_players(client: &Client, count: i64) -> Result<Vec<(String, f64)>> {
    client.zrange(BOARD, 0, count - 1).rev().withscores().as_().await
}

/// Returns a player and the players ranked directly above and below, highest score first.
async fn neighbors(client: &Client, player: &str) -> Result<Vec<String>> {
    let Some(rank) = client.zrevrank(BOARD, player).await? else { return Ok(Vec::new()) };
    client.zrange(BOARD, rank.saturating_sub(1), rank + 1).rev().as_().await
}

pub async fn show(client: &Client) -> Result<()> {
    client.zadd(BOARD, [(140, "ada"), (95, "ben"), (120, "cleo"), (60, "dan")]).await?;
    assert_eq!(client.zincrby(BOARD, 30, "ben").await?, 125.0); // ben overtakes cleo

    assert_eq!(
        top_players(client, 2).await?,
        [("ada".to_owned(), 140.0), ("ben".to_owned(), 125.0)]
    );
    assert_eq!(neighbors(client, "cleo").await?, ["ben", "cleo", "dan"]);

    // With `GT`, the score is updated only if the new one is higher.
    client.zadd_with(BOARD, "GT", (80, "ada")).await?;
    assert_eq!(client.zscore(BOARD, "ada").await?, Some(140.0));
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    show(&Client::connect("redis://127.0.0.1:6379").await?).await
}
