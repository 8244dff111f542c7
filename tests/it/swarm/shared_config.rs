//! Changes of the shared configuration, which all nodes must have after each phase.

use super::deployment::{Deployment, call_once, eventually, expect_ok, text};
use crate::support::Client;

const QUERIES: [&str; 3] = ["ACL LIST", "FUNCTION LIST WITHCODE", "CONFIG GET slowlog-max-len"];

pub(super) fn start(port: u16) {
    for what in ["USERS", "FUNCTIONS", "CONFIG slowlog-max-len"] {
        expect_ok(port, &format!("CLUSTER SHARE {what}"));
    }
    expect_ok(port, "ACL SETROLE swarm +get");
}

/// Requests a change without waiting for it, so that it races with the next operations.
pub(super) fn change(port: u16, number: u16) {
    let (value, pattern) = (number.to_string(), format!("~{number}"));
    let code = format!("#!lua name=swarm\nredis.register_function('f{number}', function() end)");
    let command = match number % 4 {
        0 if number % 16 == 4 => ["ACL", "SETROLE", "swarm", &pattern],
        0 if number % 16 == 8 => ["ACL", "SETUSER", &value, "role=swarm"],
        0 => ["ACL", "SETUSER", &value, "on"],
        1 => ["CONFIG", "SET", "slowlog-max-len", &value],
        _ => ["FUNCTION", "LOAD", "REPLACE", &code],
    };
    _ = Client::connect(port).and_then(|mut client| client.send(&command));
}

pub(super) fn check(deployment: &Deployment<'_>) {
    for query in QUERIES {
        eventually(|| {
            let replies = deployment.servers.iter().map(|it| call_once(it.port, query));
            let mut replies: Vec<_> = replies.map(|reply| reply.as_ref().map(text)).collect();
            replies.dedup();
            match &replies[..] {
                [Some(reply)] if !reply.starts_with('-') => Ok(()),
                _ => Err(format!("the nodes disagree about {query}: {replies:?}")),
            }
        });
    }
}
