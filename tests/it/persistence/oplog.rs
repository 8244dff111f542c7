//! Checks how each write is propagated to replicas and the AOF. The expected forms follow Valkey
//! 9.1, or Redis 8.8 where that rewrites more.

use crate::support::commands::{call, start, wait_for_blocked};
use crate::support::{AS_VALKEY, Server, wait_until};

/// Returns the commands logged since the previous call, separated by semicolons. Timestamps in
/// milliseconds are replaced with `<ms>`.
fn propagated(server: &Server) -> String {
    let format_arg = |format_arg: &Vec<u8>| {
        let text = String::from_utf8_lossy(format_arg).into_owned();
        if text.parse().is_ok_and(|n: u64| n > 1_000_000_000_000) { "<ms>".into() } else { text }
    };
    let format_command =
        |args: &Vec<Vec<u8>>| args.iter().map(format_arg).collect::<Vec<_>>().join(" ");
    server.take_oplog().iter().map(format_command).collect::<Vec<_>>().join("; ")
}

/// Runs each command and asserts what it propagates.
fn assert_propagation(options: &[&str], script: &[(&str, &str)]) {
    let server = start(options);
    let (mut client, mut others) = (server.client(), Vec::new());
    // Keys expire only on access. The tests create already expired keys with MSETEX.
    assert_eq!(propagated(&server), "");
    call(&mut client, "DEBUG SET-ACTIVE-EXPIRE 0");
    call(&mut client, "SET first 1");
    assert_eq!(propagated(&server), "SELECT 0; SET first 1");
    for (line, expected) in script {
        if let Some(line) = line.strip_prefix("waits: ") {
            let mut other = server.client();
            other
                .send(&line.split(' ').collect::<Vec<_>>())
                .expect("the server accepts the request");
            others.push(other);
            wait_for_blocked(&mut client, &others.len().to_string());
        } else if *line == "served" {
            wait_for_blocked(&mut client, "0");
            others.clear();
        } else {
            call(&mut client, line);
        }
        assert_eq!(propagated(&server), *expected, "{line}");
    }
}

#[test]
fn time_dependent_commands_propagate_their_result() {
    assert_propagation(
        &[],
        &[
            ("SET a 1 NX EX 100 GET", "SET a 1 PXAT <ms>"),
            ("SET a 2 XX GET KEEPTTL", "SET a 2 XX KEEPTTL"),
            ("SET a get IFEQ 2 GET", "SET a get IFEQ 2"),
            // Valkey also drops the second `get`.
            ("SET a v IFEQ get GET", "SET a v IFEQ get"),
            ("SETEX a 100 v", "SET a v PXAT <ms>"),
            ("GETEX a PX 100000", "PEXPIREAT a <ms>"),
            ("EXPIRE a 1000 GT", "PEXPIREAT a <ms> GT"),
            ("SET a 1 XX GET PXAT 5571919075890", "SET a 1 XX GET PXAT <ms>"),
            ("MSETEX 2 a 1 b 2 XX EX 100", ""),
            ("MSETEX 2 a 1 b 2 EX 100", "MSETEX 2 a 1 b 2 PXAT <ms>"),
            // Valkey keeps the first EX option, which makes the command impossible to replay.
            ("MSETEX 1 a 1 XX EX 100 EX 200", "MSETEX 1 a 1 XX PXAT <ms>"),
            ("INCRBYFLOAT a 1.5", "SET a 2.5 KEEPTTL"),
            ("SET a 1 PXAT 1", "UNLINK a"),
            ("SET a 1 PXAT 1", ""),
            ("EXPIRE b 0", "UNLINK b"),
            ("HSETEX h FNX EX 100 FIELDS 1 f 1", "HSETEX h PXAT <ms> FIELDS 1 f 1"),
            ("HINCRBY h f 1", "HSETEX h PXAT <ms> FIELDS 1 f 2"),
            ("HINCRBYFLOAT h g 0.5", "HSET h g 0.5"),
            ("HINCRBY h i 1", "HSET h i 1"),
            ("HEXPIRE h 100 NX FIELDS 2 g no", "HPEXPIREAT h <ms> NX FIELDS 1 g"),
            ("HGETEX h PERSIST FIELDS 3 f i no", "HPERSIST h FIELDS 1 f"),
            ("HPEXPIRE h 0 FIELDS 2 f no", "HDEL h f"),
            ("HGETEX h PXAT 1 FIELDS 2 g no", "HDEL h g"),
            ("HSETEX h PXAT 1 FIELDS 2 i 1 no 1", "HDEL h i"),
        ],
    );
}

#[test]
fn random_and_blocking_commands_propagate_deterministically() {
    assert_propagation(
        &[],
        &[
            ("SADD s a", "SADD s a"),
            ("SPOP s", "SREM s a"),
            ("SADD s a b", "SADD s a b"),
            ("SPOP s 2", "UNLINK s"),
            ("RPUSH l a b c d e", "RPUSH l a b c d e"),
            ("LMPOP 2 no l RIGHT COUNT 2", "RPOP l 2"),
            ("BLPOP no l 0", "LPOP l"),
            ("BLMOVE l m LEFT RIGHT 0", "LMOVE l m LEFT RIGHT"),
            ("BRPOPLPUSH l m 0", "RPOPLPUSH l m"),
            ("HINCRBY h i 1", "HINCRBY h i 1"),
            ("HSETNX h j 1", "HSETNX h j 1"),
            ("ZADD z 1 a 2 b 3 c", "ZADD z 1 a 2 b 3 c"),
            ("ZMPOP 2 no z MAX COUNT 1", "ZPOPMAX z 1"),
            ("BZPOPMIN no z 0", "ZPOPMIN z"),
            ("GETDEL first", "DEL first"),
            ("GETDEL first", ""),
            ("FLUSHDB", "FLUSHDB"),
            ("FLUSHDB", "FLUSHDB"),
        ],
    );
}

#[test]
fn sorted_set_moves_propagate_as_zrem_and_zadd() {
    let [first, second] = ["x", "y"].map(|letter| letter.repeat(300_000));
    let add_long = format!("ZADD long 1 {first} 2 {second}");
    let in_batches = format!(
        "MULTI; ZREM long {first}; ZADD b 1 {first}; ZREM long {second}; ZADD b 2 {second}; EXEC"
    );
    assert_propagation(
        &[],
        &[
            ("ZADD a 0.1 p inf q", "ZADD a 0.1 p inf q"),
            ("ZMOVE a b MAX COUNT 5", "MULTI; ZREM a q p; ZADD b inf q 0.1 p; EXEC"),
            ("ZMOVE a b MAX", ""),
            ("waits: BZMOVE c d MIN 0", ""),
            ("waits: BZMOVE a c MIN 0", ""),
            (
                "ZMOVEMEMBER b a MEMBERS 2 p no",
                "MULTI; ZREM b p; ZADD a 0.1 p; EXEC; MULTI; ZREM a p; ZADD c 0.1 p; EXEC; \
                 MULTI; ZREM c p; ZADD d 0.1 p; EXEC",
            ),
            ("served", ""),
            (&add_long, &add_long),
            ("ZMOVE long b BYSCORE 1 2", &in_batches),
        ],
    );
}

#[test]
fn newer_valkey_options_are_not_propagated() {
    assert_propagation(
        &["--lazyfree-lazy-server-del", "no"],
        &[
            ("MOVE first 1 REPLACE", "MOVE first 1"),
            ("INCREX first NX", "SET first 1 KEEPTTL"),
            ("MOVE first 1 REPLACE", "MULTI; SELECT 1; DEL first; SELECT 0; MOVE first 1; EXEC"),
            ("MOVE first 1 REPLACE", ""),
            ("MSETEX 1 a 1 PXAT 1", "MSETEX 1 a 1 PXAT 1"),
            ("MULTI", ""),
            ("INCR b", ""),
            ("INCR c", ""),
            ("EXEC NX a", "MULTI; INCR b; INCR c; EXEC"),
        ],
    );
}

#[test]
fn lazy_expiry_is_propagated_before_the_command() {
    const SET_EXPIRED: &str = "MSETEX 2 a 1 b 1 PXAT 1";
    assert_propagation(
        &["--lazyfree-lazy-expire", "yes"],
        &[
            (SET_EXPIRED, SET_EXPIRED),
            ("GET a", "UNLINK a"),
            ("EXISTS a b", "UNLINK b"),
            (SET_EXPIRED, SET_EXPIRED),
            ("MGET a b", "MULTI; UNLINK a; UNLINK b; EXEC"),
            (SET_EXPIRED, SET_EXPIRED),
            ("INCR a", "MULTI; UNLINK a; INCR a; EXEC"),
            ("DEL a b", "MULTI; UNLINK b; DEL a b; EXEC"),
            (SET_EXPIRED, SET_EXPIRED),
            ("CONFIG SET lazyfree-lazy-expire no", ""),
            ("GET a", "DEL a"),
            ("CONFIG SET import-mode yes", ""),
            ("HSET h f 1 g 1 i 1", "HSET h f 1 g 1 i 1"),
            ("HPEXPIREAT h 1 FIELDS 2 f g", "HPEXPIREAT h 1 FIELDS 2 f g"),
            ("CONFIG SET import-mode no", ""),
            // On a replica, the expired fields still exist.
            ("HSETNX h f 2", "HSET h f 2"),
            (
                "HSETEX h KEEPTTL FIELDS 1 g 2",
                "MULTI; HDEL h g; HSETEX h KEEPTTL FIELDS 1 g 2; EXEC",
            ),
        ],
    );
}

#[test]
fn transactions_and_scripts_propagate_atomically() {
    assert_propagation(
        &[],
        &[
            ("MULTI", ""),
            ("SET a 1", ""),
            ("EXEC", "SET a 1"),
            ("MULTI", ""),
            ("SET a 1", ""),
            ("SELECT 1", ""),
            ("GET a", ""),
            ("SET b 1", ""),
            ("EXEC", "MULTI; SET a 1; SELECT 1; SET b 1; EXEC"),
            ("SELECT 0", ""),
            (
                "EVAL redis.call('set','a',1)redis.call('incr','a') 0",
                "MULTI; SELECT 0; set a 1; incr a; EXEC",
            ),
            ("EVAL redis.call('incr','a')error('x') 0", "incr a"),
            (
                "EVAL redis.set_repl(redis.REPL_NONE)redis.call('set','a',5)\
                 redis.set_repl(redis.REPL_ALL)redis.call('incr','a') 0",
                "MULTI; set a 5; incr a; EXEC",
            ),
            ("INCR a", "INCR a"),
            ("PUBLISH channel message", ""),
            // Each blocked client is served in a separate transaction.
            ("waits: BLMOVE w x LEFT RIGHT 0", ""),
            ("waits: BLPOP no x 0", ""),
            (
                "EVAL redis.call('rpush','w',1)redis.call('incr','a') 0",
                "MULTI; rpush w 1; incr a; EXEC; LMOVE w x LEFT RIGHT; LPOP x",
            ),
            ("served", ""),
        ],
    );
}

#[test]
fn redis_only_commands_propagate_as_portable_commands() {
    assert_propagation(
        &[],
        &[
            ("SET k 1 IFNE 2 EX 100", "SET k 1 PXAT <ms>"),
            ("SET k 2 IFNE 1", ""),
            ("INCREX k BYINT 5 UBOUND 3 SATURATE", "SET k 3 KEEPTTL"),
            ("INCREX k BYINT 5 UBOUND 3", ""),
            ("INCREX k PERSIST", "SET k 4"),
            ("INCREX k PX 100000", "SET k 5 PXAT <ms>"),
            ("INCREX k EXAT 1", "UNLINK k"),
            ("RPUSH l 1 2 3", "RPUSH l 1 2 3"),
            (
                "LMOVEM l m LEFT RIGHT COUNT 2 OBO",
                "MULTI; LMOVE l m LEFT RIGHT; LMOVE l m LEFT RIGHT; EXEC",
            ),
            ("LMOVEM m l LEFT LEFT COUNT 2 BULK", "MULTI; LPOP m 2; LPUSH l 2 1; EXEC"),
            ("ZADD z 5 a", "ZADD z 5 a"),
            ("ZUNIONSTORE u 1 z AGGREGATE COUNT", "MULTI; DEL u; ZADD u 1 a; EXEC"),
            ("XADD s 1-1 f v", "XADD s 1-1 f v"),
            ("XGROUP CREATE s g 1-1", "XGROUP CREATE s g 1-1"),
            (
                "XCLAIM s g a 0 1-1 FORCE JUSTID TIME 5",
                "XCLAIM s g a 0 1-1 TIME 5 RETRYCOUNT 1 FORCE JUSTID LASTID 1-1",
            ),
            (
                "XNACK s g FAIL IDS 1 1-1",
                "XCLAIM s g  0 1-1 TIME 0 RETRYCOUNT 1 FORCE JUSTID LASTID 1-1",
            ),
            (
                "XREADGROUP GROUP g a CLAIM 50000 STREAMS s >",
                "XCLAIM s g a 0 1-1 TIME <ms> RETRYCOUNT 2 FORCE JUSTID LASTID 1-1",
            ),
            ("XADD i 99999999999999-1 f v", "XADD i 99999999999999-1 f v"),
            (
                "XADD i IDMP p x * f v",
                "MULTI; XADD i 99999999999999-2 f v; XIDMPRECORD i p x 99999999999999-2; EXEC",
            ),
            ("XADD i IDMP p x * f v", ""),
            ("XCFGSET i IDMP-MAXSIZE 5", "XCFGSET i IDMP-MAXSIZE 5"),
        ],
    );
}

/// A replay ignores expiry. It would revive the field, or delete a key that the primary still has.
#[test]
fn hash_commands_are_logged_without_the_expired_fields_that_they_skip() {
    for identity in [&[][..], AS_VALKEY] {
        let server = start(identity);
        let client = &mut server.client();
        let setup = "DEBUG SET-ACTIVE-EXPIRE 0,HSET h a 1 b 2 c 3,HPEXPIRE h 50 FIELDS 1 a";
        setup.split(',').for_each(|line| _ = call(client, line));
        wait_until("the field expires", || call(client, "HEXISTS h a") == ":0");
        server.take_oplog();
        for (line, expected) in [
            ("HEXPIREAT h 9000000000 FIELDS 2 a b", "HPEXPIREAT h 9000000000000 FIELDS 1 b"),
            ("HPERSIST h FIELDS 2 a b", "HPERSIST h FIELDS 1 b"),
            ("HDEL h a b", "HDEL h b"),
            ("HGETDEL h FIELDS 2 a c", "HDEL h c"),
        ] {
            call(client, line);
            let logged = server.take_oplog().pop().expect("the command is logged").join(&b' ');
            assert_eq!(String::from_utf8_lossy(&logged), expected);
        }
    }
}
