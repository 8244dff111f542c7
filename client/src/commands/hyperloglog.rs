//! HyperLogLog commands, which estimate the number of distinct elements in little memory.
//!
//! Written out by `tests/table.rs` from `data/typed.txt`; do not edit.

use super::commands;

commands! {
    /// `PFADD`: Adds elements. Returns `true` if the estimate may have changed.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.pfadd("p", ["a", "b"]).await?);
    /// # Ok(()) });
    /// ```
    PFADD pfadd<M>(key: key, elements: args<M>) -> bool;
    /// `PFCOUNT`: Returns the approximate number of distinct elements in the union of the keys, which must be in the same slot.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.pfadd("p", ["a", "b"]).await?;
    /// assert_eq!(client.pfcount("p").await?, 2);
    /// # Ok(()) });
    /// ```
    PFCOUNT pfcount<M>(keys: keys<M>) -> u64;
    /// `PFMERGE`: Merges HyperLogLogs into the destination key.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.pfmerge("{p}3", ["{p}1", "{p}2"]).await?;
    /// # Ok(()) });
    /// ```
    PFMERGE pfmerge<M>(to: key, keys: keys<M>) -> ();
}
