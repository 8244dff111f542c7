//! Scripting and function commands. [`Script`](crate::Script) calls a script by its hash and loads it if necessary.
//!
//! Written out by `tests/table.rs` from `data/typed.txt`; do not edit.

use bytes::Bytes;

use super::commands;
use crate::Value;

commands! {
    /// `EVAL`: Runs a script.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let sum = client.eval("return ARGV[1] + ARGV[2]", ["k"], [1, 2]).as_::<i64>().await?;
    /// assert_eq!(sum, 3);
    /// # Ok(()) });
    /// ```
    EVAL eval<M, N>(script: arg, keys: keys_n<M>, args: args<N>) -> Value;
    /// `EVAL_RO`: Runs a read-only script.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.eval_ro("return redis.call('GET', KEYS[1])", ["k"], [""; 0]).await?;
    /// # Ok(()) });
    /// ```
    EVAL_RO eval_ro<M, N>(script: arg, keys: keys_n<M>, args: args<N>) -> Value;
    /// `EVALSHA`: Runs a cached script by its SHA-1 hash.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let sha1 = client.script_load("return 7").await?;
    /// assert_eq!(client.evalsha(sha1, ["k"], [""; 0]).as_::<i64>().await?, 7);
    /// # Ok(()) });
    /// ```
    EVALSHA evalsha<M, N>(sha1: arg, keys: keys_n<M>, args: args<N>) -> Value;
    /// `EVALSHA_RO`: Runs a cached read-only script by its SHA-1 hash.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let sha1 = client.script_load("return 7").await?;
    /// client.evalsha_ro(sha1, ["k"], [""; 0]).await?;
    /// # Ok(()) });
    /// ```
    EVALSHA_RO evalsha_ro<M, N>(sha1: arg, keys: keys_n<M>, args: args<N>) -> Value;
    /// `SCRIPT LOAD`: Loads a script on all nodes and returns its SHA-1 hash.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.script_load("return 1").await?.len(), 40);
    /// # Ok(()) });
    /// ```
    SCRIPT_LOAD script_load(script: arg) -> String;
    /// `SCRIPT EXISTS`: Returns for each hash whether all primaries have cached the script.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.script_exists("0").await?, [false]);
    /// # Ok(()) });
    /// ```
    SCRIPT_EXISTS script_exists<M>(sha1s: args<M>) -> Vec<bool>;
    /// `SCRIPT FLUSH`: Clears the script cache on all nodes.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.script_flush().await?;
    /// # Ok(()) });
    /// ```
    SCRIPT_FLUSH script_flush() -> ();
    /// `SCRIPT KILL`: Stops the running script on all primaries. The script blocks its own connection, so send this from another client.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// // Fails because no script is running.
    /// assert_eq!(client.script_kill().await.unwrap_err().code(), Some("NOTBUSY"));
    /// # Ok(()) });
    /// ```
    SCRIPT_KILL script_kill() -> ();
    /// `SCRIPT SHOW`: Returns the source of a script (Valkey).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let sha1 = client.script_load("return 7").await?;
    /// assert_eq!(client.script_show(sha1).await?, "return 7");
    /// # Ok(()) });
    /// ```
    SCRIPT_SHOW script_show(sha1: arg) -> Bytes;
    /// `FCALL`: Calls a function.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let library = "#!lua name=l\nserver.register_function{function_name='f', callback=function(keys, args) return args[1] + 1 end}";
    /// client.function_load(library).await?;
    /// assert_eq!(client.fcall("f", ["k"], [5]).as_::<i64>().await?, 6);
    /// # Ok(()) });
    /// ```
    FCALL fcall<M, N>(function: arg, keys: keys_n<M>, args: args<N>) -> Value;
    /// `FCALL_RO`: Calls a read-only function.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let library = "#!lua name=l\nserver.register_function{function_name='f', callback=function(keys, args) return server.call('STRLEN', keys[1]) end, flags={'no-writes'}}";
    /// client.function_load(library).await?;
    /// assert_eq!(client.fcall_ro("f", ["k"], [""; 0]).as_::<i64>().await?, 0);
    /// # Ok(()) });
    /// ```
    FCALL_RO fcall_ro<M, N>(function: arg, keys: keys_n<M>, args: args<N>) -> Value;
    /// `FUNCTION LOAD`: Loads a library on all primaries and returns its name.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.function_load("#!lua name=l\nserver.register_function('f', function() return 1 end)").await?;
    /// assert_eq!(client.fcall("f", ["k"], [""; 0]).as_::<i64>().await?, 1);
    /// # Ok(()) });
    /// ```
    FUNCTION_LOAD function_load(code: arg) -> String;
    /// `FUNCTION LOAD`: Loads a library and replaces an existing one of the same name. Pass `REPLACE` as `mode`.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.function_load_replace("REPLACE", "#!lua name=l\nserver.register_function('f', function() return 1 end)").await?;
    /// # Ok(()) });
    /// ```
    FUNCTION_LOAD function_load_replace(mode: arg, code: arg) -> String;
    /// `FUNCTION DELETE`: Deletes a library on all primaries.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.function_load("#!lua name=l\nserver.register_function('f', function() return 1 end)").await?;
    /// client.function_delete("l").await?;
    /// assert!(client.function_list().await?.is_empty());
    /// # Ok(()) });
    /// ```
    FUNCTION_DELETE function_delete(library: arg) -> ();
    /// `FUNCTION DUMP`: Returns the serialized libraries of an arbitrary primary.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.function_dump().await?;
    /// # Ok(()) });
    /// ```
    FUNCTION_DUMP function_dump() -> Bytes;
    /// `FUNCTION RESTORE`: Restores serialized libraries on all primaries.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let dump = client.function_dump().await?;
    /// client.function_restore(dump).await?;
    /// # Ok(()) });
    /// ```
    FUNCTION_RESTORE function_restore(dump: arg) -> ();
    /// `FUNCTION FLUSH`: Deletes all libraries on all primaries.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.function_flush().await?;
    /// # Ok(()) });
    /// ```
    FUNCTION_FLUSH function_flush() -> ();
    /// `FUNCTION KILL`: Stops the running function on all primaries. The function blocks its own connection, so send this from another client.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// match client.function_kill().await {
    ///     Err(error) if error.code() == Some("NOTBUSY") => {} // no function is running
    ///     other => other?,
    /// }
    /// # Ok(()) });
    /// ```
    FUNCTION_KILL function_kill() -> ();
    /// `FUNCTION LIST`: Returns the libraries of an arbitrary primary.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.function_list().await?.is_empty());
    /// # Ok(()) });
    /// ```
    FUNCTION_LIST function_list() -> Vec<Value>;
    /// `FUNCTION STATS`: Returns the running function and the available engines. Select the node with `on`.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.function_stats().on(tsubame_client::Route::AnyPrimary).await?;
    /// # Ok(()) });
    /// ```
    FUNCTION_STATS function_stats() -> Value;
}
