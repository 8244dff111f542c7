//! Server administration commands. Unless stated otherwise, a command without keys goes to an arbitrary primary. Select a node with [`on`](crate::Command::on).
//!
//! Written out by `tests/table.rs` from `data/typed.txt`; do not edit.

use std::collections::HashMap;

use bytes::Bytes;

use super::commands;
use crate::Value;

commands! {
    /// `DBSIZE`: Returns the total number of keys on all primaries.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.dbsize().await?, 0);
    /// # Ok(()) });
    /// ```
    DBSIZE dbsize() -> u64;
    /// `FLUSHALL`: Deletes all keys in all databases on all primaries.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.flushall().await?;
    /// # Ok(()) });
    /// ```
    FLUSHALL flushall() -> ();
    /// `FLUSHDB`: Deletes all keys in the current database on all primaries.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.flushdb().await?;
    /// # Ok(()) });
    /// ```
    FLUSHDB flushdb() -> ();
    /// `SWAPDB`: Swaps two databases.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.swapdb(0, 1).await?;
    /// # Ok(()) });
    /// ```
    SWAPDB swapdb(first: arg, second: arg) -> ();
    /// `INFO`: Returns information and statistics of an arbitrary primary.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let info = client.info("server").on(tsubame_client::Route::AnyPrimary).await?;
    /// assert!(info.contains("redis_version"));
    /// # Ok(()) });
    /// ```
    INFO info<M>(sections: args<M>) -> String;
    /// `ROLE`: Returns a node's role and replication state.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.role().await?;
    /// # Ok(()) });
    /// ```
    ROLE role() -> Value;
    /// `LASTSAVE`: Returns the time of the last successful save as a Unix timestamp in seconds.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.lastsave().await?;
    /// # Ok(()) });
    /// ```
    LASTSAVE lastsave() -> u64;
    /// `SAVE`: Saves a snapshot synchronously, blocking all other clients.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.save().await?;
    /// # Ok(()) });
    /// ```
    SAVE save() -> ();
    /// `BGSAVE`: Saves a snapshot in the background.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.bgsave().await?.contains("started"));
    /// # Ok(()) });
    /// ```
    BGSAVE bgsave() -> String;
    /// `BGREWRITEAOF`: Rewrites the append-only file in the background.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.bgrewriteaof().await?.contains("rewriting"));
    /// # Ok(()) });
    /// ```
    BGREWRITEAOF bgrewriteaof() -> String;
    /// `SHUTDOWN`: Shuts down an arbitrary primary. The server does not reply on success, so the result is a connection-lost error.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let ended = client.shutdown("NOSAVE").no_retry().await;
    /// assert!(ended.is_err()); // the server exits without replying
    /// # Ok(()) });
    /// ```
    SHUTDOWN shutdown<M>(options: args<M>) -> ();
    /// `REPLICAOF`: Makes a server a replica of another. The arguments `NO`, `ONE` make it a primary.
    ///
    /// ```
    /// # tsubame_client_testing::with_two_servers(async |client, other| {
    /// client.replicaof("127.0.0.1", other.port).await?;
    /// client.replicaof("NO", "ONE").await?;
    /// # Ok(()) });
    /// ```
    REPLICAOF replicaof(host: arg, port: arg) -> ();
    /// `SLAVEOF`: Works like REPLICAOF, of which it is the old name.
    ///
    /// ```
    /// # tsubame_client_testing::with_two_servers(async |client, other| {
    /// client.slaveof("127.0.0.1", other.port).await?;
    /// client.slaveof("NO", "ONE").await?;
    /// # Ok(()) });
    /// ```
    SLAVEOF slaveof(host: arg, port: arg) -> ();
    /// `FAILOVER`: Starts a coordinated failover to a replica.
    ///
    /// ```
    /// # tsubame_client_testing::with_replica(async |client, replica| {
    /// client.failover(["TO", "127.0.0.1", &replica.port.to_string()]).await?;
    /// # Ok(()) });
    /// ```
    FAILOVER failover<M>(options: args<M>) -> ();
    /// `LOLWUT`: Returns a piece of computer art.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.lolwut().await?;
    /// # Ok(()) });
    /// ```
    LOLWUT lolwut() -> String;
    /// `CONFIG GET`: Returns the settings of an arbitrary primary that match the patterns.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.config_get("maxmemory*").await?.contains_key("maxmemory"));
    /// # Ok(()) });
    /// ```
    CONFIG_GET config_get<M>(patterns: args<M>) -> HashMap<String, String>;
    /// `CONFIG SET`: Changes settings on all nodes.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.config_set(("slowlog-max-len", 64)).await?;
    /// # Ok(()) });
    /// ```
    CONFIG_SET config_set<M>(settings: pairs<M>) -> ();
    /// `CONFIG RESETSTAT`: Resets the statistics on all nodes.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.config_resetstat().await?;
    /// # Ok(()) });
    /// ```
    CONFIG_RESETSTAT config_resetstat() -> ();
    /// `CONFIG REWRITE`: Rewrites the configuration file on all nodes.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.config_set(("maxmemory-samples", 10)).await?;
    /// client.config_rewrite().await?;
    /// # Ok(()) });
    /// ```
    CONFIG_REWRITE config_rewrite() -> ();
    /// `ACL WHOAMI`: Returns the user that the shared connections are authenticated as.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.acl_whoami().await?, "default");
    /// # Ok(()) });
    /// ```
    ACL_WHOAMI acl_whoami() -> String;
    /// `ACL CAT`: Returns the commands in a category, or all categories if none is given.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.acl_cat("string").await?.contains(&"get".to_owned()));
    /// # Ok(()) });
    /// ```
    ACL_CAT acl_cat<M>(category: args<M>) -> Vec<String>;
    /// `ACL SETUSER`: Creates or changes a user on all nodes.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.acl_setuser("ada", ["on", ">secret", "~*", "+@read"]).await?;
    /// # Ok(()) });
    /// ```
    ACL_SETUSER acl_setuser<M>(user: arg, rules: args<M>) -> ();
    /// `ACL DELUSER`: Deletes users on all nodes.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.acl_deluser("ada").await?;
    /// # Ok(()) });
    /// ```
    ACL_DELUSER acl_deluser<M>(users: args<M>) -> u64;
    /// `ACL GETUSER`: Returns the rules of a user.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.acl_getuser("default").await?.is_some());
    /// # Ok(()) });
    /// ```
    ACL_GETUSER acl_getuser(user: arg) -> Option<HashMap<String, Value>>;
    /// `ACL LIST`: Returns the rules of all users.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(!client.acl_list().await?.is_empty());
    /// # Ok(()) });
    /// ```
    ACL_LIST acl_list() -> Vec<String>;
    /// `ACL USERS`: Returns the names of all users.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.acl_users().await?, ["default"]);
    /// # Ok(()) });
    /// ```
    ACL_USERS acl_users() -> Vec<String>;
    /// `ACL GENPASS`: Returns a random password.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.acl_genpass().await?.len(), 64);
    /// # Ok(()) });
    /// ```
    ACL_GENPASS acl_genpass() -> String;
    /// `ACL DRYRUN`: Returns `OK` if a user may run a command, and otherwise the reason.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.acl_dryrun("default", ["GET", "k"]).await?, "OK");
    /// # Ok(()) });
    /// ```
    ACL_DRYRUN acl_dryrun<M>(user: arg, command: args<M>) -> String;
    /// `ACL LOG`: Returns the most recent denied commands and failed authentications.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.acl_log(10).await?.is_empty());
    /// # Ok(()) });
    /// ```
    ACL_LOG acl_log(count: arg) -> Vec<Value>;
    /// `ACL LOAD`: Reloads the users from the ACL file on an arbitrary primary.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.acl_load().await?;
    /// # Ok(()) });
    /// ```
    ACL_LOAD acl_load() -> ();
    /// `ACL SAVE`: Saves the users to the ACL file on all nodes.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.acl_setuser("ada", ["on", ">secret", "~*", "+@read"]).await?;
    /// client.acl_save().await?;
    /// # Ok(()) });
    /// ```
    ACL_SAVE acl_save() -> ();
    /// `COMMAND COUNT`: Returns the number of commands that a server supports. The client itself never requests command metadata.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.command_count().await? > 100);
    /// # Ok(()) });
    /// ```
    COMMAND_COUNT command_count() -> u64;
    /// `COMMAND DOCS`: Returns the documentation of commands.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.command_docs("get").await?;
    /// # Ok(()) });
    /// ```
    COMMAND_DOCS command_docs<M>(names: args<M>) -> Value;
    /// `COMMAND GETKEYS`: Returns the keys in a command's arguments.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.command_getkeys(["GET", "k"]).await?, ["k"]);
    /// # Ok(()) });
    /// ```
    COMMAND_GETKEYS command_getkeys<M>(command: args<M>) -> Vec<Bytes>;
    /// `COMMAND GETKEYSANDFLAGS`: Returns the keys in a command's arguments, with their access flags.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.command_getkeysandflags(["GET", "k"]).await?.len(), 1);
    /// # Ok(()) });
    /// ```
    COMMAND_GETKEYSANDFLAGS command_getkeysandflags<M>(command: args<M>) -> Vec<Value>;
    /// `COMMAND INFO`: Returns the metadata of commands.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.command_info("get").await?.len(), 1);
    /// # Ok(()) });
    /// ```
    COMMAND_INFO command_info<M>(names: args<M>) -> Vec<Value>;
    /// `COMMAND LIST`: Returns the names of all commands.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.command_list().await?.contains(&"get".to_owned()));
    /// # Ok(()) });
    /// ```
    COMMAND_LIST command_list() -> Vec<String>;
    /// `SLOWLOG GET`: Returns the slow log entries of all nodes.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.slowlog_get(10).on(tsubame_client::Route::AnyPrimary).await?;
    /// # Ok(()) });
    /// ```
    SLOWLOG_GET slowlog_get(count: arg) -> Vec<Value>;
    /// `SLOWLOG LEN`: Returns the total number of slow log entries on all nodes.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.slowlog_len().await?;
    /// # Ok(()) });
    /// ```
    SLOWLOG_LEN slowlog_len() -> u64;
    /// `SLOWLOG RESET`: Clears the slow log on all nodes.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.slowlog_reset().await?;
    /// # Ok(()) });
    /// ```
    SLOWLOG_RESET slowlog_reset() -> ();
    /// `COMMANDLOG GET`: Returns the entries of a command log: `slow`, `large-request` or `large-reply` (Valkey).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.commandlog_get(10, "slow").on(tsubame_client::Route::AnyPrimary).await?;
    /// # Ok(()) });
    /// ```
    COMMANDLOG_GET commandlog_get(count: arg, kind: arg) -> Vec<Value>;
    /// `COMMANDLOG LEN`: Returns the number of entries in a command log.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.commandlog_len("slow").await?;
    /// # Ok(()) });
    /// ```
    COMMANDLOG_LEN commandlog_len(kind: arg) -> u64;
    /// `COMMANDLOG RESET`: Clears a command log.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.commandlog_reset("slow").await?;
    /// # Ok(()) });
    /// ```
    COMMANDLOG_RESET commandlog_reset(kind: arg) -> ();
    /// `LATENCY DOCTOR`: Returns a human-readable latency report.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.latency_doctor().on(tsubame_client::Route::AnyPrimary).await?;
    /// # Ok(()) });
    /// ```
    LATENCY_DOCTOR latency_doctor() -> String;
    /// `LATENCY GRAPH`: Returns a text graph of an event's latency.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// // A script that takes at least one millisecond.
    /// client.config_set(("latency-monitor-threshold", 1)).await?;
    /// client.eval("for i = 1, 5000000 do end", ["k"], [""; 0]).await?;
    /// let graph = client.latency_graph("command").on(tsubame_client::Route::AnyPrimary).await?;
    /// assert!(graph.contains("high"));
    /// # Ok(()) });
    /// ```
    LATENCY_GRAPH latency_graph(event: arg) -> String;
    /// `LATENCY HISTOGRAM`: Returns latency histograms of commands, in microseconds.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.latency_histogram("get").on(tsubame_client::Route::AnyPrimary).await?;
    /// # Ok(()) });
    /// ```
    LATENCY_HISTOGRAM latency_histogram<M>(commands: args<M>) -> Value;
    /// `LATENCY HISTORY`: Returns an event's latency samples as Unix time in seconds and latency in milliseconds.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.latency_history("command").on(tsubame_client::Route::AnyPrimary).await?;
    /// # Ok(()) });
    /// ```
    LATENCY_HISTORY latency_history(event: arg) -> Vec<(u64, u64)>;
    /// `LATENCY LATEST`: Returns the latest latency sample of each event.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.latency_latest().on(tsubame_client::Route::AnyPrimary).await?;
    /// # Ok(()) });
    /// ```
    LATENCY_LATEST latency_latest() -> Vec<Value>;
    /// `LATENCY RESET`: Clears the latency samples.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.latency_reset().await?;
    /// # Ok(()) });
    /// ```
    LATENCY_RESET latency_reset() -> u64;
    /// `MEMORY USAGE`: Returns the memory usage of a key in bytes.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.memory_usage("k").await?, None);
    /// # Ok(()) });
    /// ```
    MEMORY_USAGE memory_usage(key: key) -> Option<u64>;
    /// `MEMORY STATS`: Returns a breakdown of memory usage.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.memory_stats().on(tsubame_client::Route::AnyPrimary).await?;
    /// # Ok(()) });
    /// ```
    MEMORY_STATS memory_stats() -> HashMap<String, Value>;
    /// `MEMORY DOCTOR`: Returns a human-readable memory report.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.memory_doctor().on(tsubame_client::Route::AnyPrimary).await?;
    /// # Ok(()) });
    /// ```
    MEMORY_DOCTOR memory_doctor() -> String;
    /// `MEMORY MALLOC-STATS`: Returns the allocator's statistics.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.memory_malloc_stats().on(tsubame_client::Route::AnyPrimary).await?;
    /// # Ok(()) });
    /// ```
    MEMORY_MALLOC_STATS memory_malloc_stats() -> String;
    /// `MEMORY PURGE`: Releases unused memory to the operating system on all primaries.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.memory_purge().await?;
    /// # Ok(()) });
    /// ```
    MEMORY_PURGE memory_purge() -> ();
    /// `MODULE LIST`: Returns the loaded modules.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.module_list().await?;
    /// # Ok(()) });
    /// ```
    MODULE_LIST module_list() -> Vec<Value>;
    /// `MODULE LOAD`: Loads a module.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// // Servers reject this unless `enable-module-command` allows it.
    /// assert!(client.module_load("/opt/module.so").await.is_err());
    /// # Ok(()) });
    /// ```
    MODULE_LOAD module_load(path: arg) -> ();
    /// `MODULE LOADEX`: Loads a module with settings.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// // Servers reject this unless `enable-module-command` allows it.
    /// let loading = client.module_loadex("/opt/module.so", ["CONFIG", "module.size", "5"]);
    /// assert!(loading.await.is_err());
    /// # Ok(()) });
    /// ```
    MODULE_LOADEX module_loadex<M>(path: arg, options: args<M>) -> ();
    /// `MODULE UNLOAD`: Unloads a module.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.module_unload("search").await.is_err(), "there is no such module");
    /// # Ok(()) });
    /// ```
    MODULE_UNLOAD module_unload(name: arg) -> ();
}
