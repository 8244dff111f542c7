//! Benchmarks the costs of a Lua script: starting it, `redis.call`, writes, `cjson` and the
//! conversion of its result. Subtract the empty script to get the cost of one part.

use criterion::{Criterion, criterion_group, criterion_main};

#[path = "support/request.rs"]
mod request;
#[path = "support/server.rs"]
mod server;

use server::Server;

const JOB: &str = r#"{"name":"mail","to":["a","b"],"options":{"attempts":3,"delay":0}}"#;
const EMPTY: &str = "return 1";
const SCRIPTS: [(&str, &str); 6] = [
    ("empty", EMPTY),
    ("one read", "return redis.call('HGET', KEYS[1], 'field')"),
    ("ten reads", "for i = 1, 10 do redis.call('HGET', KEYS[1], 'field') end"),
    ("ten writes", "for i = 1, 10 do redis.call('HSET', KEYS[1], 'field', i) end"),
    ("cjson round trip", "return cjson.encode(cjson.decode(ARGV[1]))"),
    ("table result", "return {1, 2, 3, 'a', 'b', 'c', {4, 5, 6}}"),
];

fn scripts(c: &mut Criterion) {
    let mut server = Server::start();
    server.call(&["HSET", "hash", "field", "value"]);
    let mut group = c.benchmark_group("scripts");
    for (name, source) in SCRIPTS {
        let reply = server.call(&["SCRIPT", "LOAD", source]);
        let digest = reply.lines().nth(1).expect("the reply is a bulk string");
        server.bench(&mut group, name, &[&["EVALSHA", digest, "1", "hash", JOB]]);
    }
    server.bench(&mut group, "empty, EVAL", &[&["EVAL", EMPTY, "1", "hash", JOB]]);

    let library = "#!lua name=bench\nredis.register_function('empty', function() return 1 end)";
    server.call(&["FUNCTION", "LOAD", library]);
    server.bench(&mut group, "empty, FCALL", &[&["FCALL", "empty", "1", "hash", JOB]]);
    group.finish();
}

criterion_group!(benches, scripts);
criterion_main!(benches);
