//! Checks that CONFIG REWRITE writes the `user` lines of the configuration file as Valkey 9.1 does.

use crate::support::Server;
use crate::support::commands::{assert_replies, call};

/// SHA-256 of `x`, `a` and `foo`.
const HASH_X: &str = "#2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881";
const HASH_A: &str = "#ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb";
const HASH_FOO: &str = "#2c26b46b68ffc68ff99b453c1d30413413422d706483bfa0f98a5e886266e7ae";

fn user_lines(server: &Server) -> Vec<String> {
    let file = std::fs::read_to_string(server.dir().join("test.conf"))
        .expect("the configuration file exists");
    let lines = file.lines().filter(|line| line.starts_with("user ")).map(str::to_owned);
    lines.collect()
}

#[test]
fn config_rewrite_writes_the_current_users() {
    let server = Server::start_with_file(
        "timeout 7\nuser zed on >x allkeys allchannels +@all (+get ~b)\n# who\n\
         user eve off nopass +get %R~k db=3,1\nuser bob on >a <a >x nopass >a ~* &* +@all\n",
    );
    let client = &mut server.client();
    assert_replies(client, &[("CONFIG REWRITE", "+OK")]);
    // The existing lines are reused for the users in name order, and the remaining users are
    // appended.
    let expected = [
        format!("user bob on {HASH_A} ~* &* +@all"),
        "user default on nopass ~* &* +@all".to_owned(),
        "user eve off nopass %R~k resetchannels db=1,3 -@all +get".to_owned(),
        format!("user zed on {HASH_X} ~* &* +@all (~b resetchannels -@all +get)"),
    ];
    assert_eq!(user_lines(&server), expected);
    assert_replies(client, &[("CONFIG SET requirepass foo", "+OK"), ("CONFIG REWRITE", "+OK")]);
    assert_eq!(user_lines(&server)[1], format!("user default on {HASH_FOO} ~* &* +@all"));

    // A server that loads the rewritten file has the same users.
    let file = std::fs::read_to_string(server.dir().join("test.conf"))
        .expect("the configuration file exists");
    let lines: Vec<&str> = file.lines().filter(|line| !line.starts_with("port ")).collect();
    let reloaded = Server::start_with_file(&lines.join("\n"));
    let client = &mut reloaded.client();
    assert_replies(client, &[("AUTH foo", "+OK"), ("AUTH bob a", "+OK"), ("AUTH zed x", "+OK")]);
    assert!(call(client, "AUTH eve any").starts_with("-WRONGPASS"));
    assert_replies(client, &[("CONFIG REWRITE", "+OK")]);
    assert_eq!(user_lines(&reloaded), user_lines(&server));
}
