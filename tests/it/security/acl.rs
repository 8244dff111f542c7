//! Tests how changing or deleting a user affects connected clients, and what `ACL LOG` records. The
//! expectations also hold for Valkey 9.1 (run with `TSUBAME_TEST_SERVER`), except for `off`.

use crate::memory::limits;
use crate::support::commands::{assert_replies, call, info, wait_for_blocked};
use crate::support::{Client, Reply, Server};

/// Creates a user with the given rules and returns a connection authenticated as that user.
pub(super) fn login_as_new_user(server: &Server, name: &str, rules: &str) -> Client {
    let mut client = server.client();
    let line = format!("ACL SETUSER {name} reset on nopass {rules}");
    assert_replies(&mut client, &[(&line, "+OK"), (&format!("AUTH {name} x"), "+OK")]);
    client
}

/// Returns `true` if the connection closes without another reply.
fn is_closed(mut client: Client) -> bool {
    limits::is_closed(&client.read())
}

/// Returns a function that looks up the fields of an `ACL LOG` entry (RESP2) by name.
fn acl_log_entry(client: &mut Client, index: usize) -> impl Fn(&str) -> String + use<> {
    let Reply::Array(entries) = client.call(&["ACL", "LOG"]) else { panic!("expected an array") };
    let Reply::Array(fields) = entries[index].clone() else { panic!("expected an array") };
    move |name| {
        let position = fields.iter().position(|field| *field == Reply::Bulk(name.into()));
        match &fields[position.expect("the field should exist") + 1] {
            Reply::Bulk(text) => String::from_utf8_lossy(text).into_owned(),
            other => other.to_string(),
        }
    }
}

#[test]
fn deluser_disconnects_idle_blocked_and_subscribed_clients() {
    let server = Server::start(&["--threads", "4"]);
    let admin = &mut server.client();
    let mut idle = login_as_new_user(&server, "bob", "+@all ~* &*");
    assert_replies(&mut idle, &[("SET a 1", "+OK")]);
    let mut blocked = login_as_new_user(&server, "bob", "+@all ~* &*");
    blocked.send(&["BLPOP", "q", "0"]).expect("the request should be sent");
    wait_for_blocked(admin, "1");
    let mut subscriber = login_as_new_user(&server, "bob", "+@all ~* &*");
    assert_replies(&mut subscriber, &[("SUBSCRIBE news", r#"["subscribe", "news", :1]"#)]);
    let mut other = login_as_new_user(&server, "eve", "+@all ~* &*");
    assert_replies(admin, &[("ACL DELUSER bob nobody", ":1")]);
    assert!(!call(admin, "CLIENT LIST").contains("user=bob"));
    assert!(is_closed(idle) && is_closed(blocked) && is_closed(subscriber));
    assert_replies(admin, &[("RPUSH q x", ":1"), ("LLEN q", ":1"), ("PUBLISH news x", ":0")]);
    // A client that deletes its own user still gets the reply.
    assert_replies(&mut other, &[("ACL DELUSER eve", ":1")]);
    assert!(is_closed(other));
}

#[test]
fn subscriber_is_disconnected_when_it_loses_channel_access() {
    let server = Server::start(&["--threads", "4"]);
    let admin = &mut server.client();
    let subscribe = |rules: &str, line: &str| {
        let mut client = login_as_new_user(&server, "bob", &format!("+@all {rules}"));
        client.call(&line.split(' ').collect::<Vec<_>>());
        client
    };
    for (rules, line, change) in [
        ("&a &b", "SUBSCRIBE a", "resetchannels &b"),
        ("&a* &b", "SSUBSCRIBE ab", "resetchannels &b"),
        ("&a* &b", "PSUBSCRIBE a*", "resetchannels &a? &b"),
        ("&*", "SUBSCRIBE a", "resetchannels"),
    ] {
        let client = subscribe(rules, line);
        assert_replies(admin, &[(&format!("ACL SETUSER bob {change}"), "+OK")]);
        assert!(!call(admin, "CLIENT LIST").contains("user=bob"), "{line}, then {change}");
        assert!(is_closed(client), "{line}, then {change}");
    }
    // A subscriber that keeps access to its channels still receives messages.
    let mut client = subscribe("&a &b*", "SUBSCRIBE a bc");
    client.read().expect("the second reply");
    assert_replies(
        admin,
        &[("ACL SETUSER bob resetchannels &a* &bc", "+OK"), ("PUBLISH bc x", ":1")],
    );
    assert_eq!(client.read().expect("a message").to_string(), r#"["message", "bc", "x"]"#);
}

#[test]
fn blocked_client_permissions_are_rechecked_when_it_is_served() {
    let server = Server::start(&["--threads", "2"]);
    let admin = &mut server.client();
    for (change, expected_error) in [
        ("resetkeys", "-NOPERM No permissions to access a key"),
        ("-blpop", "-NOPERM User bob has no permissions to run the 'blpop' command"),
        ("db=1", "-NOPERM No permissions to access database"),
    ] {
        let mut blocked = login_as_new_user(&server, "bob", "+@all ~* &*");
        blocked.send(&["BLPOP", "q", "0"]).expect("the request should be sent");
        wait_for_blocked(admin, "1");
        assert_replies(admin, &[("CONFIG RESETSTAT", "+OK"), ("ACL LOG RESET", "+OK")]);
        assert_replies(
            admin,
            &[(&format!("ACL SETUSER bob {change}"), "+OK"), ("RPUSH q x", ":1")],
        );
        assert_eq!(blocked.read().expect("a reply").to_string(), expected_error);
        assert!(call(admin, "INFO commandstats").contains(
            "cmdstat_blpop:calls=0,usec=0,usec_per_call=0.00,rejected_calls=1,failed_calls=0"
        ));
        let log = acl_log_entry(admin, 0);
        assert_eq!((log("username"), log("context")), ("bob".into(), "toplevel".into()));
        assert_replies(admin, &[("LPOP q", r#""x""#)]);
        // The connection remains usable.
        assert!(call(&mut blocked, "PING").starts_with("+PONG"));
    }
}

#[test]
fn exec_rechecks_permissions() {
    let server = Server::start(&["--threads", "2"]);
    let admin = &mut server.client();
    for (change, reason) in [
        ("-get", "no permission to execute the command or subcommand"),
        ("resetkeys", "no permission to touch the specified keys"),
        ("db=1", "no permission"),
    ] {
        let client = &mut login_as_new_user(&server, "bob", "+@all ~* &*");
        assert_replies(
            client,
            &[("MULTI", "+OK"), ("GET a", "+QUEUED"), ("PUBLISH b x", "+QUEUED")],
        );
        assert_replies(admin, &[(&format!("ACL SETUSER bob {change}"), "+OK")]);
        let expected_error = format!(
            "[-NOPERM ACLs rules changed between the moment the transaction was accumulated and the \
             EXEC call. This command is no longer allowed for the following reason: {reason}, :0]"
        );
        assert_replies(client, &[("EXEC", &expected_error)]);
        let log = acl_log_entry(admin, 0);
        assert_eq!(log("context"), "multi");
        assert!(log("client-info").contains("cmd=exec user=bob"));
    }
    // If EXEC itself is not permitted, the transaction is discarded.
    let client = &mut login_as_new_user(&server, "bob", "+multi +get ~*");
    let expected_error = "-EXECABORT Transaction discarded because of: NOPERM User bob has no permissions to \
                   run the 'exec' command";
    assert_replies(
        client,
        &[("MULTI", "+OK"), ("GET a", "+QUEUED"), ("EXEC", expected_error), ("GET a", "$-1")],
    );
    // Inside MULTI, permissions are checked against the database of a queued SELECT.
    let client = &mut login_as_new_user(&server, "bob", "+@all ~* db=0,1");
    assert_replies(client, &[("MULTI", "+OK"), ("SELECT 1", "+QUEUED"), ("GET a", "+QUEUED")]);
    assert_replies(admin, &[("ACL SETUSER bob db=0", "+OK")]);
    assert_replies(client, &[("GET a", "-NOPERM No permissions to access database")]);
}

#[test]
fn acl_log_records_denied_requests() {
    let server = Server::start(&[]);
    let admin = &mut server.client();
    let client = &mut login_as_new_user(
        &server,
        "bob",
        "+set +eval +multi ~a resetchannels +publish +select db=0",
    );
    let check = |client: &mut Client, admin: &mut Client, line: &str, expected: [&str; 4]| {
        assert!(call(client, line).starts_with('-'), "{line}");
        let log = acl_log_entry(admin, 0);
        let actual = ["reason", "context", "object", "count"].map(log);
        assert_eq!(actual, expected.map(str::to_owned), "{line}");
    };
    let counts = |admin: &mut Client| {
        ["auth", "cmd", "key", "channel", "db"].map(|kind| {
            let field = format!("acl_access_denied_{kind}");
            info(admin, "stats", &field).parse::<u32>().expect("a number")
        })
    };
    assert_eq!(counts(admin), [0; 5]);
    check(client, admin, "GET a", ["command", "toplevel", "get", ":1"]);
    assert!(acl_log_entry(admin, 0)("client-info").contains("cmd=get user=bob"));
    check(client, admin, "get b", ["command", "toplevel", "get", ":2"]);
    check(client, admin, "CONFIG GET a", ["command", "toplevel", "config|get", ":1"]);
    check(client, admin, "SET b 1", ["key", "toplevel", "b", ":1"]);
    check(client, admin, "PUBLISH news x", ["channel", "toplevel", "news", ":1"]);
    check(client, admin, "SELECT 1", ["database", "toplevel", "1", ":1"]);
    check(client, admin, "Auth bob2 x", ["auth", "toplevel", "Auth", ":1"]);
    assert_eq!(acl_log_entry(admin, 0)("username"), "bob2");
    check(client, admin, "EVAL redis.call('incr','a') 0", ["command", "lua", "incr", ":1"]);
    assert!(acl_log_entry(admin, 0)("client-info").contains("cmd=eval user=bob"));
    assert_replies(client, &[("MULTI", "+OK")]);
    check(client, admin, "INCR a", ["command", "multi", "incr", ":1"]);
    assert_eq!(counts(admin), [1, 5, 1, 1, 1]);
    let ids: Vec<String> = (0..3).map(|index| acl_log_entry(admin, index)("entry-id")).collect();
    assert_eq!(ids, [":7", ":6", ":5"]);
    assert_replies(admin, &[("CONFIG SET acllog-max-len 2", "+OK")]);
    check(client, admin, "DEL x", ["command", "multi", "del", ":1"]);
    assert!(matches!(admin.call(&["ACL", "LOG"]), Reply::Array(entries) if entries.len() == 2));
}

/// A restricted user with simple permissions takes the fast path, which must still reject forbidden
/// commands.
#[test]
fn fast_path_enforces_permissions() {
    let server = Server::start(&[]);
    let client = &mut login_as_new_user(&server, "bob", "+get +mget +client ~* db=0");
    client
        .send_raw(&b"GET a\r\nSET a 1\r\nGET a\r\n".repeat(20))
        .expect("the request should be sent");
    for _ in 0..20 {
        let replies: Vec<String> =
            (0..3).map(|_| client.read().expect("a reply").to_string()).collect();
        let expected_error = "-NOPERM User bob has no permissions to run the 'set' command";
        assert_eq!(replies, ["$-1", expected_error, "$-1"]);
    }
    // MOVE has a single key but accesses two databases.
    let client = &mut login_as_new_user(&server, "bob", "+@all ~* db=0");
    let expected_error = "-NOPERM No permissions to access database";
    assert_replies(
        client,
        &[("SET a 1", "+OK"), ("MOVE a 1", expected_error), ("GET a", r#""1""#)],
    );
}

#[test]
fn changes_to_the_default_user_control_access() {
    let server = Server::start(&[]);
    let admin = &mut login_as_new_user(&server, "admin", "+@all ~* &*");
    let mut before = server.client();
    assert_replies(&mut before, &[("GET a", "$-1")]);
    assert_replies(admin, &[("ACL SETUSER default off", "+OK")]);
    let after = &mut server.client();
    let no_auth = "-NOAUTH Authentication required.";
    assert_replies(after, &[("GET a", no_auth), ("NOPE", no_auth)]);
    assert!(is_closed(before));
    assert_replies(admin, &[("ACL SETUSER default on", "+OK")]);
    assert_replies(after, &[("GET a", "$-1"), ("ACL WHOAMI", r#""default""#)]);
    assert_replies(admin, &[("ACL SETUSER default -@all +get", "+OK")]);
    assert_replies(after, &[("GET a", "$-1")]);
    assert!(call(after, "SET a 1").starts_with("-NOPERM"));
    assert_replies(after, &[("AUTH admin x", "+OK"), ("SET a 1", "+OK"), ("RESET", "+RESET")]);
    assert!(call(after, "SET a 1").starts_with("-NOPERM"));
}

#[test]
fn acl_save_and_load_use_the_acl_file() {
    let dir = std::env::temp_dir().join(format!("tsubame-acl-load-{}", std::process::id()));
    std::fs::create_dir_all(&dir).expect("the temporary directory should be writable");
    let path = dir.join("users.acl");
    let write = |lines: &str| std::fs::write(&path, lines).expect("the directory should exist");
    write("user default on nopass ~* &* +@all\nuser bob on nopass ~* &* +@all\n");
    let server = Server::start(&["--aclfile", path.to_str().expect("valid UTF-8")]);
    let admin = &mut server.client();
    let login = |name: &str| {
        let mut client = server.client();
        assert_replies(&mut client, &[(&format!("AUTH {name} x"), "+OK")]);
        client
    };
    assert_replies(admin, &[("ACL SETUSER eve on nopass ~a &a -@all +get +subscribe", "+OK")]);
    assert_replies(admin, &[("ACL SAVE", "+OK")]);
    let saved = std::fs::read_to_string(&path).expect("the file should exist");
    assert_eq!(
        saved,
        "user bob on nopass ~* &* +@all\nuser default on nopass ~* &* +@all\n\
         user eve on nopass ~a resetchannels &a -@all +get +subscribe\n"
    );
    let (mut bob, eve, mut subscriber) = (login("bob"), login("eve"), login("bob"));
    assert_replies(&mut subscriber, &[("SUBSCRIBE a", r#"["subscribe", "a", :1]"#)]);
    write("user bob on nopass ~* &b -@all +get\nuser zed blah\n");
    assert!(call(admin, "ACL LOAD").contains(":2: Syntax error. WARNING: ACL errors detected"));
    assert_replies(&mut bob, &[("SET a 1", "+OK")]);
    write("user bob on nopass ~* &b -@all +get\n");
    assert_replies(admin, &[("ACL LOAD", "+OK"), ("ACL USERS", r#"["bob", "default"]"#)]);
    assert_replies(&mut bob, &[("GET a", r#""1""#)]);
    assert!(call(&mut bob, "SET a 1").starts_with("-NOPERM"));
    assert!(is_closed(eve) && is_closed(subscriber));
    std::fs::remove_dir_all(&dir).expect("the directory should exist");
    assert!(call(admin, "ACL LOAD").contains("opening file"));
    assert!(
        call(admin, "ACL SAVE").starts_with("-ERR There was an error trying to save the ACLs.")
    );
}

/// The rewritten configuration file can be parsed, whatever characters a pattern contains.
#[test]
fn config_rewrite_preserves_patterns_with_quotes() {
    let server = Server::start_with_file("timeout 7\n");
    let admin = &mut server.client();
    let rules =
        ["ACL", "SETUSER", "bob", "on", "nopass", "~a\"b", "~'c", "~\\", "+@all", "(~d\"e)"];
    assert_eq!(admin.call(&rules).to_string(), "+OK");
    assert_replies(admin, &[("CONFIG REWRITE", "+OK")]);
    let users = call(admin, "ACL LIST");
    let file =
        std::fs::read_to_string(server.dir().join("test.conf")).expect("the file should exist");
    let lines: Vec<&str> = file.lines().filter(|line| !line.starts_with("port ")).collect();
    let restarted = Server::start_with_file(&lines.join("\n"));
    assert_eq!(call(&mut restarted.client(), "ACL LIST"), users);
}

#[test]
fn only_a_user_of_all_keys_replaces_or_deletes_a_library() {
    let server = Server::start(&[]);
    let library = |name: &str| {
        format!("#!lua name={name}\nredis.register_function('{name}', function() return 1 end)")
    };
    let (admin, code) = (&mut server.client(), library("shared"));
    admin.call(&["FUNCTION", "LOAD", &code]);
    let Reply::Bulk(payload) = admin.call(&["FUNCTION", "DUMP"]) else { panic!("no payload") };
    let changes: [&[&[u8]]; 5] = [
        &[b"FUNCTION", b"LOAD", b"REPLACE", code.as_bytes()],
        &[b"FUNCTION", b"RESTORE", &payload, b"REPLACE"],
        &[b"FUNCTION", b"RESTORE", &payload, b"FLUSH"],
        &[b"FUNCTION", b"DELETE", b"shared"],
        &[b"FUNCTION", b"FLUSH"],
    ];
    let restricted = ["+@all ~shop:*", "+@all %R~*", "+@all ~* db=0", "+@all ~shop:* (+get ~*)"];
    for (index, rules) in restricted.into_iter().enumerate() {
        let (name, client) = (format!("own{index}"), &mut login_as_new_user(&server, "u", rules));
        for change in changes {
            assert!(client.call(change).to_string().starts_with("-NOPERM"), "{rules}");
        }
        assert_eq!(client.call(&["FUNCTION", "LOAD", &library(&name)]), Reply::Bulk(name.into()));
    }
    assert_eq!(call(admin, "FCALL shared 0"), ":1");
    let client = &mut login_as_new_user(&server, "u", "+@all ~shop:* (+function ~*)");
    for change in changes {
        assert!(!client.call(change).to_string().starts_with('-'));
    }
}

#[test]
fn slow_log_hides_the_passwords_in_a_dry_run() {
    let server = Server::start(&["--slowlog-log-slower-than", "0"]);
    let client = &mut server.client();
    for line in ["AUTH secret", "CONFIG SET requirepass secret", "ACL SETUSER u >secret", "GET k"] {
        assert_eq!(call(client, &format!("ACL DRYRUN default {line}")), "+OK");
    }
    let log = call(client, "SLOWLOG GET");
    assert!(!log.contains("secret") && log.contains(r#""GET", "k""#), "{log}");
}
