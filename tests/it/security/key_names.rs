//! A restricted user sees neither the name nor the value of a key that it may not read.

use std::collections::BTreeSet;

use tsubame::commands::{Acl, Arg, ArgKind, Command, Flags, Group};

use super::acl::login_as_new_user;
use crate::support::commands::{assert_replies, call, info};
use crate::support::feed::wait_for_delivery;
use crate::support::{Client, Reply, Server, encode, wait_until};

/// Creates one key of each type. `KEY` is the start of its name, and `TEXT` is its content. The
/// stream of a feed exists already.
const KEYS: [(&str, &str); 10] = [
    ("string", "SET KEY TEXT"),
    ("hash", "HSET KEY TEXT TEXT 1 TEXT field TEXT"),
    ("list", "RPUSH KEY TEXT TEXT"),
    ("set", "SADD KEY TEXT"),
    ("zset", "ZADD KEY 1 TEXT"),
    ("stream", "XADD KEY 2 TEXT TEXT"),
    ("array", "ARSET KEY 1 TEXT"),
    ("json", r#"JSON.SET KEY $ "TEXT""#),
    ("series", "TS.ADD KEY 1 1 LABELS all 1 TEXT TEXT"),
    ("feed", "XLEN KEY"),
];

/// The names of the foreign keys have the first word, and their values have the second.
const HIDDEN: &str = "f0reign";
const SECRET: &str = "s3cret";

/// All keys are in the slot of this hash tag.
const TAG: &str = "{b}";
const SLOT: &str = "3300";

/// A cluster of one node, which has every command, with the keys of two applications.
struct Fixture {
    server: Server,
    admin: Client,
    _subscriber: Client,
}

impl Fixture {
    fn start() -> Self {
        let options = ["--cluster-enabled", "yes", "--cluster-databases", "4", "--threads", "1"];
        let server = Server::start(&options);
        let (mut admin, mut subscriber) = (server.client(), server.client());
        assert_replies(&mut admin, &[("CLUSTER ADDSLOTSRANGE 0 16383", "+OK")]);
        wait_until("the cluster is up", || call(&mut admin, "SET a 1") == "+OK");
        let feeds = format!("{TAG}own:feed; {TAG}{HIDDEN}:feed");
        assert_eq!(admin.call(&["CONFIG", "SET", "change-feed", &feeds]).to_string(), "+OK");
        call(&mut admin, &format!("XGROUP CREATE {TAG}own:feed 1 0 MKSTREAM"));
        call(&mut subscriber, &format!("SUBSCRIBE __keyspace@0__:{TAG}{HIDDEN}:string"));
        Self { server, admin, _subscriber: subscriber }
    }

    fn create_keys(&mut self) {
        let mut lines = vec!["FLUSHALL".to_owned()];
        for (owner, text) in [("own", "public"), (HIDDEN, SECRET)] {
            lines.extend(KEYS.map(|(kind, line)| {
                line.replace("KEY", &format!("{TAG}{owner}:{kind}")).replace("TEXT", text)
            }));
        }
        lines.extend([
            format!("TS.CREATERULE {TAG}own:series {TAG}{HIDDEN}:series AGGREGATION sum 9"),
            format!("BLESS SET {TAG}{HIDDEN}:string NO-EVICT"),
            format!("FT.CREATE index PREFIX 1 {TAG}{HIDDEN}: SCHEMA field TAG"),
        ]);
        for line in lines {
            let reply = call(&mut self.admin, &line);
            assert!(!reply.starts_with('-'), "{line}: {reply}");
        }
        wait_for_delivery(&mut self.admin);
    }

    /// Returns the replies to `calls`, and the push messages that a later write causes.
    fn run(&mut self, db: &str, calls: &[Vec<String>]) -> String {
        let (client, mut bytes) = (&mut self.server.client(), Vec::new());
        encode(&mut bytes, &["HELLO", "3", "AUTH", "app", "x"]);
        encode(&mut bytes, &["SELECT", db]);
        calls.iter().for_each(|args| encode(&mut bytes, args));
        // A command may have changed the state of the connection.
        encode(&mut bytes, &["DISCARD"]);
        encode(&mut bytes, &["CLIENT", "REPLY", "ON"]);
        encode(&mut bytes, &["ECHO", "done"]);
        client.send_raw(&bytes).expect("the requests are sent");
        let mut text = read_until_done(client);
        call(&mut self.admin, &format!("SET {TAG}{HIDDEN}:string {SECRET}"));
        if client.send(&["ECHO", "done"]).is_ok() {
            text += &read_until_done(client);
        }
        text
    }

    /// Runs the commands that `is_selected` accepts as a user with these rules, on the keys of
    /// `owners`. Returns the names of those that show something foreign.
    fn leaks(
        &mut self,
        (rules, db): (&str, &str),
        owners: &[&str],
        is_selected: impl Fn(&Command) -> bool,
    ) -> Vec<&'static str> {
        let line = format!("ACL SETUSER app reset on nopass +@all -@admin {rules}");
        assert_replies(&mut self.admin, &[(&line, "+OK")]);
        let (mut leaks, mut needs_keys) = (Vec::new(), true);
        for command in tsubame::commands::table().callable().filter(|it| is_selected(it)) {
            if command.has_subcommands() || command.spec.acl_categories().intersects(Acl::ADMIN) {
                continue;
            }
            if needs_keys {
                self.create_keys();
            }
            needs_keys = command.flags.intersects(Flags::WRITE);
            let shows_foreign = owners.iter().any(|owner| {
                let calls = Vec::from_iter(self.calls(command, owner));
                // One mode of a connection can exclude another.
                let count = if command.spec.group == Group::Connection { 1 } else { calls.len() };
                let text = String::from_iter(calls.chunks(count).map(|calls| self.run(db, calls)));
                // A reply may repeat the name that its request has.
                text.contains(SECRET) || *owner != HIDDEN && text.contains(HIDDEN)
            });
            leaks.extend(shows_foreign.then_some(command.full_name.as_str()));
        }
        leaks.sort_unstable();
        leaks
    }

    /// Returns calls with a key of each type: without optional arguments, with each of them, and
    /// with the first alternatives of each choice.
    fn calls(&self, command: &Command, owner: &str) -> BTreeSet<Vec<String>> {
        let (args, mut calls) = (command.spec.args, BTreeSet::new());
        let options = args.iter().filter(|arg| arg.optional).map(|arg| arg.name);
        for option in options.chain([""]) {
            for ((kind, _), choice) in KEYS.iter().flat_map(|key| [(key, 0), (key, 1)]) {
                let key = format!("{TAG}{owner}:{kind}");
                let mut call = Vec::from_iter(command.full_name.split('|').map(str::to_owned));
                for arg in args.iter().filter(|arg| !arg.optional || arg.name == option) {
                    self.append(&mut call, arg, (&key, choice));
                }
                calls.insert(call);
            }
        }
        calls
    }

    fn append(&self, call: &mut Vec<String>, arg: &Arg, (key, choice): (&str, usize)) {
        call.extend(arg.token.map(str::to_owned));
        let port = self.server.port.to_string();
        let word = match (arg.kind, arg.name) {
            (ArgKind::PureToken, _) => return,
            (ArgKind::OneOf, _) => {
                return self.append(call, &arg.args[choice % arg.args.len()], (key, choice));
            }
            (ArgKind::Block, _) => {
                let parts = arg.args.iter().filter(|part| !part.optional);
                return parts.for_each(|part| self.append(call, part, (key, choice)));
            }
            (ArgKind::Key, _) => key,
            (ArgKind::Pattern, _) | (_, "query") => "*",
            (ArgKind::Double, _) => "0.001",
            (ArgKind::String, "start" | "min") => "-",
            (ArgKind::String, "end" | "max") => "+",
            (ArgKind::String, "index") => "index",
            (_, "cursor") if call[0] == "clusterscan" => "0-{06S}-0",
            (_, "cursor" | "start") => "0",
            (_, "count") => "100",
            (_, "slot") => SLOT,
            (_, "filter") => "all=1",
            (_, "section") => "everything",
            (_, "script") => "return redis.call('KEYS', '*')",
            (_, "host") => "127.0.0.1",
            (_, "port") => &port,
            _ => "1",
        };
        call.push(word.to_owned());
    }
}

/// Returns all that arrives before the reply `done` or the end of the connection.
fn read_until_done(client: &mut Client) -> String {
    let mut text = String::new();
    loop {
        match client.read() {
            Ok(reply) if reply != Reply::Bulk(b"done".to_vec()) => text += &reply.to_string(),
            Ok(_) => return text,
            closed => {
                assert!(crate::memory::limits::is_closed(&closed), "{closed:?} after {text}");
                return text;
            }
        }
    }
}

#[test]
fn no_command_shows_keys_outside_the_patterns_of_a_user() {
    let rules = format!("~{TAG}own:* &{TAG}own:*");
    assert_eq!(Fixture::start().leaks((&rules, "0"), &["own", HIDDEN], |_| true), [""; 0]);
}

#[test]
fn no_command_shows_keys_outside_the_databases_of_a_user() {
    assert_eq!(Fixture::start().leaks(("~* db=2", "2"), &["own"], |_| true), [""; 0]);
}

/// The generated calls would not find a leak unless they reached these keys.
#[test]
fn user_with_all_keys_sees_them() {
    let commands = "bless|scan client|tracking clusterscan cluster|getkeysinslot dump eval \
                    ft.search info keys pubsub|channels scan ts.info ts.mget ts.queryindex xrange xread";
    let commands = Vec::from_iter(commands.split(' '));
    let is_listed = |command: &Command| commands.contains(&command.full_name.as_str());
    assert_eq!(Fixture::start().leaks(("~* &*", "0"), &["own"], is_listed), commands);
}

#[test]
fn listings_have_exactly_the_readable_keys() {
    let server = Server::start(&["--threads", "2"]);
    let admin = &mut server.client();
    call(admin, "MSET own 1 read 1 write 1 listed 1 unused 1 written 1");
    let rules = "+@all ~own %R~read %W~write (+get ~listed) (~unused) (+set ~written)";
    let client = &mut login_as_new_user(&server, "app", rules);
    let readable = BTreeSet::from(["\"listed\"", "\"own\"", "\"read\""].map(str::to_owned));
    // The workers share the listing of a large database.
    for count in ["0", "10000"] {
        let fill = "for i = 1, ARGV[1] do redis.call('SET', i, 1) end";
        assert_eq!(admin.call(&["EVAL", fill, "0", count]), Reply::NullBulk);
        let Reply::Array(keys) = client.call(&["KEYS", "*"]) else { panic!("expected an array") };
        assert_eq!(BTreeSet::from_iter(keys.iter().map(Reply::to_string)), readable);
        assert!(readable.contains(&call(client, "RANDOMKEY")));
    }
    let scan = call(client, "SCAN 0 COUNT 20000");
    assert!(readable.iter().all(|key| scan.contains(key)) && scan.matches(',').count() == 3);
    assert_replies(client, &[("SELECT 1", "+OK"), ("SET write 1", "+OK"), ("RANDOMKEY", "$-1")]);
}

#[test]
fn slot_with_only_foreign_keys_is_not_empty_for_a_user_who_can_move_it() {
    let mut fixture = Fixture::start();
    fixture.create_keys();
    let line = format!("CLUSTER GETKEYSINSLOT {SLOT} 10");
    let client = &mut login_as_new_user(&fixture.server, "app", "+@all -@admin ~none");
    assert_eq!(call(client, &line), "[]");
    let client = &mut login_as_new_user(&fixture.server, "operator", "+@all ~none");
    assert!(call(client, &line).starts_with("-NOPERM"));
}

#[test]
fn invalidations_follow_the_present_user_and_its_present_rules() {
    let server = Server::start(&["--threads", "2"]);
    let admin = &mut server.client();
    let next = |client: &mut Client| client.read().expect("a message").to_string();
    let everything = r#">["invalidate", _]"#;
    call(admin, "ACL SETUSER app on nopass +@all ~a* ~b* db=0");
    let client = &mut server.client();
    call(client, "HELLO 3");
    assert_replies(client, &[("CLIENT TRACKING ON BCAST", "+OK"), ("AUTH app x", "+OK")]);
    assert_eq!(next(client), everything);
    assert_replies(admin, &[("SELECT 1", "+OK"), ("SET a0 1", "+OK"), ("SELECT 0", "+OK")]);
    call(admin, "MSET a1 1 b1 1 c1 1");
    assert_eq!(next(client), r#">["invalidate", ["a1", "b1"]]"#);

    let reader = &mut server.client();
    call(reader, "HELLO 3 AUTH app x");
    assert_replies(reader, &[("CLIENT TRACKING ON", "+OK"), ("GET a1", r#""1""#)]);
    call(admin, "ACL SETUSER app resetkeys ~b*");
    assert_eq!(next(client), everything);
    call(admin, "MSET a1 2 b1 2");
    assert_eq!(next(client), r#">["invalidate", ["b1"]]"#);
    assert_eq!(next(reader), everything);
}

#[test]
fn function_stats_hides_the_arguments_of_a_running_call() {
    let server = Server::start(&["--busy-reply-threshold", "10"]);
    let (admin, caller) = (&mut server.client(), &mut server.client());
    let client = &mut login_as_new_user(&server, "app", "+@all ~own");
    let library = "#!lua name=l\nredis.register_function('spin', function() while true do end end)";
    admin.call(&["FUNCTION", "LOAD", library]);
    assert_eq!(info(admin, "memory", "number_of_libraries"), "1");
    caller.send(&["FCALL", "spin", "1", HIDDEN, SECRET]).expect("the request is sent");
    wait_until("the function is shown", || call(admin, "FUNCTION STATS").contains(SECRET));
    let stats = call(client, "FUNCTION STATS");
    assert!(stats.contains(r#""command", ["FCALL", "spin"], "#), "{stats}");
}

#[test]
fn series_that_names_a_foreign_key_is_not_migrated() {
    let (source, target) = (Server::start(&[]), Server::start(&[]));
    let client = &mut source.client();
    for line in [
        "TS.CREATE own:series",
        "TS.CREATE foreign",
        "TS.CREATERULE own:series foreign AGGREGATION avg 10",
        "ACL SETUSER app on nopass +@all -@admin ~own:*",
        "AUTH app any",
    ] {
        assert_eq!(call(client, line), "+OK", "{line}");
    }
    let reply = call(client, &format!("MIGRATE 127.0.0.1 {} own:series 0 60000 COPY", target.port));
    assert!(reply.starts_with("-NOPERM"), "{reply}");
    assert_eq!(call(&mut target.client(), "DBSIZE"), ":0");
}
