//! Benchmarks the paths through dispatch: single-key commands, multi-key commands, transactions and
//! ACL checks. The handlers do little work, so the differences are those of the paths.

use criterion::{Criterion, criterion_group, criterion_main};

#[path = "support/request.rs"]
mod request;
#[path = "support/server.rs"]
mod server;

use server::Server;

fn dispatch(c: &mut Criterion) {
    let mut server = Server::start();
    server.call(&["MSET", "a", "1", "b", "2", "c", "3", "d", "4"]);
    let mut group = c.benchmark_group("dispatch");
    server.bench(&mut group, "no key", &[&["ECHO", "x"]]);
    server.bench(&mut group, "read one key", &[&["GET", "a"]]);
    server.bench(&mut group, "write one key", &[&["SET", "a", "1"]]);
    server.bench(&mut group, "read four keys", &[&["MGET", "a", "b", "c", "d"]]);
    server.bench(&mut group, "write two keys", &[&["MSET", "a", "1", "b", "2"]]);
    server.bench(&mut group, "subcommand", &[&["OBJECT", "ENCODING", "a"]]);
    let transaction: &[&[&str]] = &[&["MULTI"], &["GET", "a"], &["SET", "b", "2"], &["EXEC"]];
    server.bench(&mut group, "transaction", transaction);

    server.call(&["ACL", "SETUSER", "reader", "on", ">password", "~a*", "+@read", "+ping"]);
    server.call(&["AUTH", "reader", "password"]);
    server.bench(&mut group, "read one key, restricted user", &[&["GET", "a"]]);
    group.finish();
}

criterion_group!(benches, dispatch);
criterion_main!(benches);
