//! Roles in files and on open connections. `tests/transcripts/acl-roles.txt` covers the replies.

use std::fs;
use std::process::Command;

use crate::support::Server;
use crate::support::commands::{assert_replies, call};

#[test]
fn a_change_of_a_role_applies_to_open_connections() {
    let server = Server::start_with_file("user app on nopass role=all\nrole all +@all ~* &*\n");
    let [admin, client, subscriber] = &mut [(); 3].map(|()| server.client());
    assert_replies(client, &[("AUTH app any", "+OK"), ("SET k 1", "+OK")]);
    assert_replies(
        subscriber,
        &[("AUTH app any", "+OK"), ("SUBSCRIBE c", r#"["subscribe", "c", :1]"#)],
    );
    assert_replies(admin, &[("ACL SETROLE all -set resetchannels", "+OK")]);
    assert!(call(client, "SET k 2").starts_with("-NOPERM"));
    call(admin, "PUBLISH c message");
    assert!(subscriber.read().is_err());

    assert_replies(
        admin,
        &[("ACL SETROLE all db=3", "+OK"), ("CONFIG SET acl-select-database yes", "+OK")],
    );
    assert_replies(client, &[("AUTH app any", "+OK")]);
    assert!(call(client, "CLIENT INFO").contains(" db=3 "));
}

#[test]
fn config_rewrite_writes_the_current_roles() {
    let server = Server::start_with_file("role old +get\nrole older +get\n");
    let client = &mut server.client();
    assert_replies(
        client,
        &[
            ("ACL DELROLE old older", ":2"),
            ("ACL SETROLE it's +get ~a (+set ~b)", "+OK"),
            ("ACL SETUSER app on (+del ~c) role=it's", "+OK"),
            ("CONFIG REWRITE", "+OK"),
        ],
    );
    let file = fs::read_to_string(server.dir().join("test.conf")).expect("the file exists");
    let lines = Vec::from_iter(file.lines().filter(|line| !line.starts_with("port ")));
    let reloaded = Server::start_with_file(&lines.join("\n"));
    let expected = [("ACL LIST", &*call(client, "ACL LIST")), ("ACL DRYRUN app SET b 1", "+OK")];
    assert_replies(&mut reloaded.client(), &expected);
}

#[test]
fn invalid_roles_stop_the_start() {
    for (options, expected) in [
        ("--role a +get --role a +set", "Duplicate definition"),
        ("--role a nopass", "Error in role declaration 'a'"),
        ("--user app role=none", "the role does not exist"),
    ] {
        let error = Server::startup_error(&Vec::from_iter(options.split(' ')));
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn roles_are_saved_loaded_and_merged() {
    let mut server = Server::start(&[]);
    let [path, declared] = ["users.acl", "declared.acl"].map(|name| server.dir().join(name));
    let merge = |lines: &str| {
        fs::write(&declared, lines).expect("the file is writable");
        let output =
            Command::new(Server::binary()).arg("merge-acl").args([&path, &declared]).output();
        output.expect("the tool starts").status.success()
    };
    assert!(!merge("user app on role=reader"));
    assert!(merge("user app on role=reader\nrole reader +get ~*"));
    server.kill();
    server.start_again(&["--aclfile", &path.to_string_lossy()]);
    let client = &mut server.client();
    for line in ["ACL DRYRUN app GET k", "ACL SETUSER own role=reader", "ACL SAVE", "ACL LOAD"] {
        assert_replies(client, &[(line, "+OK")]);
    }
    let saved = fs::read(&path).expect("the file exists");
    for invalid in ["user own role=reader", "role", "role a on", "role a,b", "role a\nrole a"] {
        fs::write(&path, invalid).expect("the file is writable");
        assert!(call(client, "ACL LOAD").starts_with("-ERR"), "{invalid}");
        assert_replies(client, &[("ACL DRYRUN own GET k", "+OK")]);
    }
    fs::write(&path, saved).expect("the file is writable");
    assert!(merge(""));
    assert_replies(client, &[("ACL LOAD", "+OK"), ("ACL ROLES", "[]")]);
    assert!(call(client, "ACL DRYRUN own GET k").contains("no permissions"));
}
