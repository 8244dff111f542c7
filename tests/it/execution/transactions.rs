//! Tests for MULTI, EXEC and WATCH.

use crate::support::Server;

/// Regression test: the dirty flag of a watched key survived RESET and aborted the next
/// transaction.
#[test]
fn reset_unwatches_all_keys() {
    let server = Server::start(&[]);
    let (mut client, mut other) = (server.client(), server.client());
    client.call(&["WATCH", "old"]);
    assert_eq!(client.call(&["RESET"]).to_string(), "+RESET");
    client.call(&["WATCH", "new"]);
    other.call(&["SET", "old", "1"]);
    client.call(&["MULTI"]);
    client.call(&["PING"]);
    assert_eq!(client.call(&["EXEC"]).to_string(), "[+PONG]");
    client.call(&["WATCH", "new"]);
    other.call(&["SET", "new", "1"]);
    client.call(&["MULTI"]);
    assert_eq!(client.call(&["EXEC"]).to_string(), "*-1");
    client.call(&["WATCH", "old"]);
    client.call(&["RESET"]);
    assert!(!client.call(&["CLIENT", "INFO"]).to_string().contains("watch=1"));
}

/// Regression test: WATCH searched all watched keys for each new one, which took a minute for this
/// many keys.
#[test]
fn watch_handles_many_keys_and_ignores_duplicates() {
    let server = Server::start(&[]);
    let (mut client, mut other) = (server.client(), server.client());
    let mut args = vec!["WATCH".to_owned(), "key:7".to_owned()];
    args.extend((0..100_000).map(|number| format!("key:{number}")));
    for _ in 0..2 {
        assert_eq!(client.call(&args).to_string(), "+OK");
        let line = client.call(&["CLIENT", "INFO"]).to_string();
        assert!(line.contains(" watch=100000 "), "{line}");
    }
    // The same name in another database is a different key.
    client.call(&["SELECT", "1"]);
    assert_eq!(client.call(&["WATCH", "key:7", "key:7"]).to_string(), "+OK");
    assert!(client.call(&["CLIENT", "INFO"]).to_string().contains(" watch=100001 "));
    other.call(&["SET", "key:99999", "1"]);
    client.call(&["MULTI"]);
    assert_eq!(client.call(&["EXEC"]).to_string(), "*-1");
    assert!(client.call(&["CLIENT", "INFO"]).to_string().contains(" watch=0 "));
    client.call(&["MULTI"]);
    assert_eq!(client.call(&["EXEC"]).to_string(), "[]");
}
