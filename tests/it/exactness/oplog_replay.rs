//! The operation log holds every write in execution order, so replaying it reproduces the dataset.

use std::cell::RefCell;

use rand::Rng;
use rand::rngs::StdRng;

use super::harness::{Command, Verdict, command, run_rounds};
use crate::support::{Client, Reply, Server, encode, wait_until};

const KEYS: usize = 6;
const CLIENTS: usize = 6;
/// Steps per client in a round.
const STEPS: usize = 150;
const DATABASES: usize = 2;
/// Number of commands sent before their replies are read.
const CHUNK_COMMANDS: usize = 100;

/// Moves one element between lists and updates a counter, all on undeclared keys.
const MOVE: &str = "local x = redis.call('lpop', ARGV[1]) if x then redis.call('rpush', ARGV[2], x) \
                    redis.call('incrbyfloat', ARGV[3], 0.5) end return x";

/// Returns commands whose effect depends on other clients' writes to the same keys, or on expiry.
fn random_commands(rng: &mut StdRng, value: &str) -> Vec<Command> {
    let mut key = |kind: &str| format!("{kind}:{}", rng.random_range(0..KEYS));
    let (s, t, n, l, m) = (key("s"), key("t"), key("n"), key("l"), key("l"));
    let (x, y, h, z, i) = (key("x"), key("x"), key("h"), key("z"), key("i"));
    let (f, ttl_ms) = (rng.random_range(0..3), rng.random_range(1..6));
    let single = match rng.random_range(0..33) {
        0 => command!["SET", s, value],
        1 => command!["SET", s, value, "PX", ttl_ms],
        2 => command!["SET", s, value, "NX", "GET"],
        3 => command!["APPEND", s, value],
        4 => command!["GETEX", s, "PX", ttl_ms],
        5 => command!["GETDEL", s],
        6 => command!["COPY", s, t, "REPLACE"],
        7 => command!["MSET", s, value, t, value],
        8 => command!["INCR", i],
        9 => command!["INCRBYFLOAT", n, 0.1],
        10 => command!["PEXPIRE", n, ttl_ms],
        11 => command!["RPUSH", l, value, value],
        12 => command!["BLPOP", l, m, 0.01],
        13 => command!["BLMOVE", l, m, "LEFT", "RIGHT", 0.01],
        14 => command!["BLMPOP", 0.01, 2, l, m, "RIGHT", "COUNT", 2],
        15 => command!["PEXPIRE", l, ttl_ms],
        16 => command!["SADD", x, value, f],
        17 => command!["SPOP", x],
        18 => command!["SPOP", x, 2],
        19 => command!["SUNIONSTORE", x, x, y],
        20 => command!["SMOVE", x, y, f],
        21 => command!["HSET", h, f, value, "n", 1],
        22 => command!["HINCRBYFLOAT", h, "n", 0.1],
        23 => command!["HPEXPIRE", h, ttl_ms, "FIELDS", 2, f, "n"],
        24 => command!["HSETEX", h, "PX", ttl_ms, "FIELDS", 1, f, value],
        25 => command!["HGETEX", h, "PERSIST", "FIELDS", 1, f],
        26 => command!["ZADD", z, f, value],
        27 => command!["BZPOPMIN", z, 0.01],
        28 => command!["MOVE", s, DATABASES],
        29 => command!["EVAL", MOVE, 0, l, m, n],
        30 => command!["DEL", s, l],
        31 => return vec![command!["SELECT", f % DATABASES]],
        _ => {
            let inner = [command!["SET", s, value], command!["SPOP", x], command!["LPOP", l]];
            return [vec![command!["MULTI"]], inner.to_vec(), vec![command!["EXEC"]]].concat();
        }
    };
    vec![single]
}

/// Replays the commands that `server` has logged since the previous call. The target is in import
/// mode, so it does not expire keys itself.
fn replay_log(server: &Server, replayer: &mut Client) {
    for chunk in server.take_oplog().chunks(CHUNK_COMMANDS) {
        let mut request = Vec::new();
        chunk.iter().for_each(|args| encode(&mut request, args));
        replayer.send_raw(&request).expect("the target accepts the requests");
        for args in chunk {
            let reply = replayer.read().expect("the target replies");
            let args = args.iter().map(|word| String::from_utf8_lossy(word));
            assert!(!has_error(&reply), "{}: {reply}", args.collect::<Vec<_>>().join(" "));
        }
    }
}

fn has_error(reply: &Reply) -> bool {
    match reply {
        Reply::Error(_) => true,
        Reply::Array(items) => items.iter().any(has_error),
        _ => false,
    }
}

/// Returns the digest of the dataset, and all keys with their expiry times.
fn dataset(client: &mut Client) -> Vec<Reply> {
    let mut data = vec![client.call(&["DEBUG", "DIGEST"])];
    for db in 0..DATABASES {
        client.call(&["SELECT", &db.to_string()]);
        let Reply::Array(mut keys) = client.call(&["KEYS", "*"]) else {
            panic!("expected an array")
        };
        keys.sort();
        for key in keys {
            if let Reply::Bulk(name) = &key {
                data.push(client.call(&[b"PEXPIRETIME", &name[..]]));
            }
            data.push(key);
        }
    }
    data
}

#[test]
fn replaying_the_log_reproduces_the_dataset() {
    let options = ["--enable-debug-command", "yes"];
    let target = Server::start(&[&options[..], &["--import-mode", "yes"]].concat());
    // The port of the server whose log is replayed, and the connection to the target. The log of a
    // new server starts when it is first read.
    let replay_state = RefCell::new((0, target.client()));
    run_rounds(&options, |round| {
        let (server, (port, replayer)) = (round.server, &mut *replay_state.borrow_mut());
        if std::mem::replace(port, server.port) != server.port {
            *replayer = target.client();
            replayer.call(&["CLIENT", "IMPORT-SOURCE", "ON"]);
            replayer.call(&["FLUSHALL"]);
            assert!(server.take_oplog().is_empty());
        }
        let history = round.run_clients(CLIENTS, |actor, rng| {
            for step in actor.steps(STEPS) {
                actor.pipeline(random_commands(rng, &format!("{}:{step}", actor.number)));
            }
        });
        wait_until("the datasets match", || {
            // Reading the keys deletes the expired ones, and those deletions are logged.
            let ours = dataset(&mut server.client());
            replay_log(server, replayer);
            ours == dataset(&mut target.client())
        });
        let mut verdict = Verdict::new("changes");
        history.iter().for_each(|_| verdict.record(None::<fn() -> String>));
        verdict
    });
}
