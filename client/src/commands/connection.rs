//! Connection and publishing commands.
//!
//! Written out by `tests/table.rs` from `data/typed.txt`; do not edit.

use std::collections::HashMap;

use bytes::Bytes;

use super::commands;
use crate::Value;

commands! {
    /// `PING`: Checks that all primaries respond.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.ping().await?, "PONG");
    /// # Ok(()) });
    /// ```
    PING ping() -> String;
    /// `ECHO`: Returns the message from an arbitrary primary.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.echo("hi").await?, "hi");
    /// # Ok(()) });
    /// ```
    ECHO echo(message: arg) -> Bytes;
    /// `TIME`: Returns the Unix time of an arbitrary primary as seconds and microseconds.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.time().await?.0 > 1_700_000_000);
    /// # Ok(()) });
    /// ```
    TIME time() -> (u64, u64);
    /// `PUBLISH`: Publishes a message and returns how many clients of the receiving node got it. Messages to a channel arrive in the order in which they were sent: while the topology is unchanged, they all go through one node, except for those in transactions with keys.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.publish("news", "hello").await?, 0);
    /// # Ok(()) });
    /// ```
    PUBLISH publish(channel: arg, message: arg) -> u64;
    /// `SPUBLISH`: Publishes a message to a shard channel and returns how many clients received it.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.spublish("news", "hello").await?, 0);
    /// # Ok(()) });
    /// ```
    SPUBLISH spublish(channel: key, message: arg) -> u64;
    /// `PUBSUB CHANNELS`: Returns the channels that have subscribers on an arbitrary node.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.pubsub_channels("*").await?.is_empty());
    /// # Ok(()) });
    /// ```
    PUBSUB_CHANNELS pubsub_channels(pattern: arg) -> Vec<Bytes>;
    /// `PUBSUB NUMPAT`: Returns the number of subscribed patterns on an arbitrary node.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.pubsub_numpat().await?, 0);
    /// # Ok(()) });
    /// ```
    PUBSUB_NUMPAT pubsub_numpat() -> u64;
    /// `PUBSUB NUMSUB`: Returns the number of subscribers of each channel on an arbitrary node.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.pubsub_numsub("news").await?[0].1, 0);
    /// # Ok(()) });
    /// ```
    PUBSUB_NUMSUB pubsub_numsub<M>(channels: args<M>) -> Vec<(Bytes, u64)>;
    /// `PUBSUB SHARDCHANNELS`: Returns the shard channels that have subscribers on an arbitrary node.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.pubsub_shardchannels("*").await?.is_empty());
    /// # Ok(()) });
    /// ```
    PUBSUB_SHARDCHANNELS pubsub_shardchannels(pattern: arg) -> Vec<Bytes>;
    /// `PUBSUB SHARDNUMSUB`: Returns the number of subscribers of each shard channel on an arbitrary node.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.pubsub_shardnumsub("news").await?[0].1, 0);
    /// # Ok(()) });
    /// ```
    PUBSUB_SHARDNUMSUB pubsub_shardnumsub<M>(channels: args<M>) -> Vec<(Bytes, u64)>;
    /// `CLIENT ID`: Returns the ID of the shared connection to an arbitrary primary.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.client_id().await? > 0);
    /// # Ok(()) });
    /// ```
    CLIENT_ID client_id() -> u64;
    /// `CLIENT INFO`: Returns the CLIENT LIST line of the shared connection to an arbitrary primary.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.client_info().await?.contains("lib-name=tsubame-client"));
    /// # Ok(()) });
    /// ```
    CLIENT_INFO client_info() -> String;
    /// `CLIENT LIST`: Returns the connections of an arbitrary primary, or of the node that `on` selects.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(!client.client_list().await?.is_empty());
    /// # Ok(()) });
    /// ```
    CLIENT_LIST client_list() -> String;
    /// `CLIENT GETNAME`: Returns the name of the shared connection to an arbitrary primary.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.client_getname().await?;
    /// # Ok(()) });
    /// ```
    CLIENT_GETNAME client_getname() -> Option<String>;
    /// `CLIENT GETREDIR`: Returns the ID of the client that receives the shared connection's invalidations, or -1 if tracking is off.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.client_getredir().await?, -1);
    /// # Ok(()) });
    /// ```
    CLIENT_GETREDIR client_getredir() -> i64;
    /// `CLIENT TRACKINGINFO`: Returns the tracking settings of the shared connection.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.client_trackinginfo().await?;
    /// # Ok(()) });
    /// ```
    CLIENT_TRACKINGINFO client_trackinginfo() -> HashMap<String, Value>;
    /// `CLIENT KILL`: Closes the connections of an arbitrary primary that match `filter`, and returns their number.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.client_kill(["ID", "999999999"]).await?, 0);
    /// # Ok(()) });
    /// ```
    CLIENT_KILL client_kill<M>(filter: args<M>) -> u64;
    /// `CLIENT UNBLOCK`: Unblocks a blocked connection of an arbitrary primary.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(!client.client_unblock(999_999_999).await?);
    /// # Ok(()) });
    /// ```
    CLIENT_UNBLOCK client_unblock(id: arg) -> bool;
    /// `CLIENT PAUSE`: Pauses the clients of an arbitrary primary for the given number of milliseconds.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.client_pause(1).await?;
    /// # Ok(()) });
    /// ```
    CLIENT_PAUSE client_pause(milliseconds: milliseconds) -> ();
    /// `CLIENT UNPAUSE`: Resumes clients that CLIENT PAUSE has paused.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.client_unpause().await?;
    /// # Ok(()) });
    /// ```
    CLIENT_UNPAUSE client_unpause() -> ();
}
