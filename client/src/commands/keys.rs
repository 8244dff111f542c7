//! Keys of any type.
//!
//! Written out by `tests/table.rs` from `data/typed.txt`; do not edit.

use bytes::Bytes;

use super::{commands, options};

commands! {
    /// `DEL`: Deletes keys and returns how many existed. In a cluster, the request is split by slot.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.set("a", 1).await?;
    /// assert_eq!(client.del(["a", "b"]).await?, 1);
    /// # Ok(()) });
    /// ```
    DEL del<M>(keys: keys<M>) -> u64;
    /// `UNLINK`: Deletes keys and frees their memory in the background. Returns how many existed.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.unlink(["a", "b"]).await?, 0);
    /// # Ok(()) });
    /// ```
    UNLINK unlink<M>(keys: keys<M>) -> u64;
    /// `EXISTS`: Returns how many of the keys exist. A key that is given twice counts twice.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.set("a", 1).await?;
    /// assert_eq!(client.exists(["a", "a", "b"]).await?, 2);
    /// # Ok(()) });
    /// ```
    EXISTS exists<M>(keys: keys<M>) -> u64;
    /// `TOUCH`: Updates the last access time of keys and returns how many exist.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.touch("a").await?, 0);
    /// # Ok(()) });
    /// ```
    TOUCH touch<M>(keys: keys<M>) -> u64;
    /// `TYPE`: Returns the type of a key's value, or `none` if the key does not exist.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.type_of("k").await?, "none");
    /// # Ok(()) });
    /// ```
    TYPE type_of(key: key) -> String;
    /// `EXPIRE`: Sets a key's time to live in seconds. Returns `false` if the key does not exist or a condition is not met.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.set("k", 1).await?;
    /// assert!(client.expire("k", 60).nx().await?);
    /// # Ok(()) });
    /// ```
    EXPIRE expire(key: key, seconds: ttl) -> bool, ExpireKind;
    /// `PEXPIRE`: Sets a key's time to live in milliseconds.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(!client.pexpire("k", 60_000).await?);
    /// # Ok(()) });
    /// ```
    PEXPIRE pexpire(key: key, milliseconds: milliseconds) -> bool, ExpireKind;
    /// `EXPIREAT`: Sets a key's expiry time as a Unix timestamp in seconds.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(!client.expireat("k", 4_000_000_000u64).await?);
    /// # Ok(()) });
    /// ```
    EXPIREAT expireat(key: key, seconds: unix_s) -> bool, ExpireKind;
    /// `PEXPIREAT`: Sets a key's expiry time as a Unix timestamp in milliseconds.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(!client.pexpireat("k", 4_000_000_000_000u64).await?);
    /// # Ok(()) });
    /// ```
    PEXPIREAT pexpireat(key: key, milliseconds: unix_ms) -> bool, ExpireKind;
    /// `PERSIST`: Removes a key's expiry. Returns `true` if it had one.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(!client.persist("k").await?);
    /// # Ok(()) });
    /// ```
    PERSIST persist(key: key) -> bool;
    /// `TTL`: Returns a key's time to live in seconds, -1 if it has no expiry, or -2 if it does not exist.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.ttl("k").await?, -2);
    /// # Ok(()) });
    /// ```
    TTL ttl(key: key) -> i64;
    /// `PTTL`: Returns a key's time to live in milliseconds, -1 if it has no expiry, or -2 if it does not exist.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.pttl("k").await?, -2);
    /// # Ok(()) });
    /// ```
    PTTL pttl(key: key) -> i64;
    /// `EXPIRETIME`: Returns a key's expiry time as a Unix timestamp in seconds, -1 if it has no expiry, or -2 if it does not exist.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.expiretime("k").await?, -2);
    /// # Ok(()) });
    /// ```
    EXPIRETIME expiretime(key: key) -> i64;
    /// `PEXPIRETIME`: Returns a key's expiry time as a Unix timestamp in milliseconds, -1 if it has no expiry, or -2 if it does not exist.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.pexpiretime("k").await?, -2);
    /// # Ok(()) });
    /// ```
    PEXPIRETIME pexpiretime(key: key) -> i64;
    /// `RENAME`: Renames a key. Both names must be in the same slot.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.set("{k}a", 1).await?;
    /// client.rename("{k}a", "{k}b").await?;
    /// # Ok(()) });
    /// ```
    RENAME rename(key: key, to: key) -> ();
    /// `RENAMENX`: Renames a key if the new name does not exist. Returns `true` if it was renamed.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.set("{k}a", 1).await?;
    /// assert!(client.renamenx("{k}a", "{k}b").await?);
    /// # Ok(()) });
    /// ```
    RENAMENX renamenx(key: key, to: key) -> bool;
    /// `COPY`: Copies a value to another key in the same slot. Returns `true` if it was copied.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.set("{k}a", 1).await?;
    /// assert!(client.copy("{k}a", "{k}b").replace().await?);
    /// # Ok(()) });
    /// ```
    COPY copy(key: key, to: key) -> bool, CopyKind;
    /// `MOVE`: Moves a key to another database. Returns `true` if it was moved.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(!client.move_to("k", 1).await?);
    /// # Ok(()) });
    /// ```
    MOVE move_to(key: key, database: arg) -> bool;
    /// `DUMP`: Returns the serialized value of a key.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.dump("k").await?.is_none());
    /// # Ok(()) });
    /// ```
    DUMP dump(key: key) -> Option<Bytes>;
    /// `RESTORE`: Creates a key from a serialized value, with a time to live in milliseconds (0 for no expiry).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.set("k", 1).await?;
    /// let dump = client.dump("k").await?.unwrap_or_default();
    /// client.restore("copy", 0, dump).replace().await?;
    /// # Ok(()) });
    /// ```
    RESTORE restore(key: key, milliseconds: milliseconds, dump: arg) -> (), RestoreKind;
    /// `MIGRATE`: Moves a key to another server, with a timeout in milliseconds. The command is sent to an arbitrary primary unless `on` selects a node.
    ///
    /// ```
    /// # tsubame_client_testing::with_two_servers(async |client, other| {
    /// client.set("k", "v").await?;
    /// client.migrate("127.0.0.1", other.port, "k", 0, 1000).await?;
    /// assert_eq!(other.client.get("k").await?.as_deref(), Some(&b"v"[..]));
    /// # Ok(()) });
    /// ```
    MIGRATE migrate(host: arg, port: arg, key: arg, database: arg, milliseconds: milliseconds) -> String, MigrateKind;
    /// `OBJECT ENCODING`: Returns the internal encoding of a value.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.set("k", 1).await?;
    /// assert_eq!(client.object_encoding("k").await?.as_deref(), Some("int"));
    /// # Ok(()) });
    /// ```
    OBJECT_ENCODING object_encoding(key: key) -> Option<String>;
    /// `OBJECT FREQ`: Returns a key's logarithmic access frequency counter. Requires an LFU eviction policy.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.config_set(("maxmemory-policy", "allkeys-lfu")).await?;
    /// client.set("k", "v").await?;
    /// assert!(client.object_freq("k").await?.is_some());
    /// # Ok(()) });
    /// ```
    OBJECT_FREQ object_freq(key: key) -> Option<u64>;
    /// `OBJECT IDLETIME`: Returns the number of seconds since a key was last accessed.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.set("k", 1).await?;
    /// assert!(client.object_idletime("k").await?.is_some());
    /// # Ok(()) });
    /// ```
    OBJECT_IDLETIME object_idletime(key: key) -> Option<u64>;
    /// `OBJECT REFCOUNT`: Returns the reference count of a value.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.set("k", "text").await?;
    /// assert_eq!(client.object_refcount("k").await?, Some(1));
    /// # Ok(()) });
    /// ```
    OBJECT_REFCOUNT object_refcount(key: key) -> Option<u64>;
    /// `KEYS`: Returns the keys on all primaries that match a pattern. This blocks each server while it runs; prefer [`Client::scan`](crate::Client::scan).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.set("k", 1).await?;
    /// assert_eq!(client.keys("*").await?.len(), 1);
    /// # Ok(()) });
    /// ```
    KEYS keys(pattern: arg) -> Vec<Bytes>;
    /// `RANDOMKEY`: Returns a random key from an arbitrary primary.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.randomkey().await?.is_none());
    /// # Ok(()) });
    /// ```
    RANDOMKEY randomkey() -> Option<Bytes>;
    /// `SORT`: Returns the sorted elements of a list, set or sorted set.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.rpush("l", [3, 1, 2]).await?;
    /// assert_eq!(client.sort("l").desc().as_::<Vec<i64>>().await?, [3, 2, 1]);
    /// # Ok(()) });
    /// ```
    SORT sort(key: key) -> Vec<Option<Bytes>>, SortKind;
    /// `SORT_RO`: Returns sorted elements like SORT, but is read-only and can run on a replica.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.sort_ro("l").alpha().await?.is_empty());
    /// # Ok(()) });
    /// ```
    SORT_RO sort_ro(key: key) -> Vec<Option<Bytes>>, SortKind;
}

options! {
    /// Options of EXPIRE and related commands.
    ExpireKind;
    /// NX: Applies only if the key has no expiry.
    nx() => "NX";
    /// XX: Applies only if the key has an expiry.
    xx() => "XX";
    /// GT: Applies only if the new expiry is later than the current one.
    gt() => "GT";
    /// LT: Applies only if the new expiry is earlier than the current one.
    lt() => "LT";
}

options! {
    /// Options of COPY.
    CopyKind;
    /// DB: Copies to another database.
    db(number) => "DB";
    /// REPLACE: Overwrites the destination key.
    replace() => "REPLACE";
}

options! {
    /// Options of RESTORE.
    RestoreKind;
    /// REPLACE: Overwrites an existing key.
    replace() => "REPLACE";
    /// ABSTTL: Treats the time to live as a Unix timestamp in milliseconds.
    absttl() => "ABSTTL";
    /// IDLETIME: Sets the key's idle time in seconds. A `Duration` is rounded up to seconds.
    idletime(seconds: seconds) => "IDLETIME";
    /// FREQ: Sets the key's logarithmic access frequency counter.
    freq(frequency) => "FREQ";
}

options! {
    /// Options of MIGRATE.
    MigrateKind;
    /// COPY: Keeps the key on the source server.
    copy() => "COPY";
    /// REPLACE: Overwrites an existing key on the target server.
    replace() => "REPLACE";
    /// AUTH: Authenticates to the target server with a password.
    auth(password) => "AUTH";
}

options! {
    /// Options of SORT.
    SortKind;
    /// BY: Sorts by the value of the key formed by substituting each element into the pattern.
    by(pattern) => "BY";
    /// LIMIT: Skips `offset` elements and returns at most `count`.
    limit(offset, count) => "LIMIT";
    /// GET: Returns the value of the key formed by substituting each element into the pattern.
    /// The pattern `#` returns the element itself.
    get(pattern) => "GET";
    /// ASC: Sorts in ascending order.
    asc() => "ASC";
    /// DESC: Sorts in descending order.
    desc() => "DESC";
    /// ALPHA: Sorts lexicographically instead of numerically.
    alpha() => "ALPHA";
}
