//! The kinds of source: their layouts, their restrictions and their formats.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::PathBuf;

use tsubame_storage::rdb::with_checksum;

use super::{
    DEBUG, USER, digests, eval, fail, failed, follow, lost_keys, restrict, spawn_line,
    start_cluster, succeed, succeeded, write,
};
use crate::cluster::nodes::{call_node, node_text};
use crate::migration::slots::{ok, run};
use crate::support::{Server, redis, valkey};
use crate::tools::cluster::{self, address, addresses, finish, terminate, with_client};

/// Commands that create keys, commands that must then have equal replies on both sides, and the
/// keys that cannot be copied exactly without `DUMP`.
struct Data {
    writes: &'static str,
    reads: &'static str,
    losses: &'static [&'static str],
}

/// [`fill`] adds the keys of several pages.
const BASIC: Data = Data {
    writes: "SET ttl 1 EX 9999,SETRANGE string 70000 x,ZADD scores -inf a 0.1 b 1e300 c,\
        PFADD count a b,HPEXPIRE hash 9999000 FIELDS 2 7 77,EXPIRE list 9999,\
        XGROUP CREATE stream group 0,XGROUP CREATECONSUMER stream group idle,\
        XREADGROUP GROUP group reader COUNT 50 STREAMS stream >,XACK stream group 9-1,\
        XTRIM stream MINID 3,XDEL stream 5-1 200-1,XGROUP CREATE empty group $ MKSTREAM,\
        SELECT 9,SET other 1",
    reads: "DEBUG DIGEST-VALUE ttl string scores count plain list set zset stream blank,\
        PEXPIRETIME ttl,PEXPIRETIME list,HPEXPIRETIME hash FIELDS 3 7 8 77,XINFO GROUPS stream,\
        XPENDING stream group,XINFO GROUPS empty,XADD stream 200-* a b,FCALL seven 0,\
        HMGET hash 1 7 200,HLEN hash,SELECT 9,GET other",
    losses: &[],
};
const REDIS_8: Data = Data {
    writes: "ARINSERT array a b,ARSET array 9223372036854775809 c,\
        XNACK stream group FAIL IDS 1 11-1,XCFGSET empty IDMP-DURATION 999,\
        XADD producers 1-1 a b,XCFGSET producers IDMP-DURATION 999,\
        XADD producers IDMP p i * a b,VADD vectors VALUES 2 1 0 a SETATTR {} NOQUANT",
    reads: "ARSCAN array 0 18446744073709551614,ARNEXT array,XLEN producers,\
        XPENDING stream group 11-1 11-1 1,VEMB vectors a,VGETATTR vectors a",
    losses: &["producers", "vectors"],
};
const STACK: Data = Data {
    writes: "JSON.SET json $ {\"a\":[1.50]},TS.CREATE series DUPLICATE_POLICY SUM LABELS a b,\
        TS.MADD series 1 0.1 series 2 1e300,BF.ADD bloom a,CF.ADD cuckoo a,CF.RESERVE unused 500,\
        CF.RESERVE wide 600000,CF.INSERT wide ITEMS a b c d e f,BF.RESERVE long 0.01 600000,\
        BF.MADD long a b c d e f,\
        CMS.INITBYDIM sketch 9 2,TOPK.RESERVE top 2,TDIGEST.CREATE digest",
    reads: "JSON.GET json,TS.ADD series 1 1,TS.RANGE series 1 1,TS.QUERYINDEX a=b,\
        BF.MEXISTS bloom a b,CF.COUNT cuckoo a,CF.ADD unused a,CF.SCANDUMP unused 0,\
        CF.MEXISTS wide a b c d e f g,BF.MEXISTS long a b c d e f g",
    losses: &["digest", "sketch", "top"],
};

fn lines(text: &str) -> Vec<&str> {
    text.split(',').collect()
}

fn fill(source: &Server, data: &[Data]) {
    write(source, &["FLUSHALL", "FUNCTION FLUSH"]);
    eval(
        source,
        "redis.call('SET', 'blank', '') for n = 1, 200 do redis.call('RPUSH', 'list', n % 7) \
         redis.call('SADD', 'set', 'm' .. n) redis.call('ZADD', 'zset', n / 3, n) \
         redis.call('HSET', 'hash', n, n) redis.call('HSET', 'plain', n, n) \
         redis.call('XADD', 'stream', n .. '-1', 'a', n) end",
    );
    let library = "#!lua name=lib\nredis.register_function('seven', function() return 7 end)";
    source.client().call(&["FUNCTION", "LOAD", library]);
    data.iter().for_each(|data| write(source, &lines(data.writes)));
}

#[track_caller]
fn assert_copied(target: &Server, source: &Server, data: &[Data]) {
    for data in data {
        let (ours, theirs) = (&mut target.client(), &mut source.client());
        for line in lines(data.reads) {
            assert_eq!(run(ours, line), run(theirs, line), "{line}");
        }
    }
}

/// Imports `data` as a user with the given rules besides those of a managed service.
fn check_managed_source(source: &Server, data: &[Data], rules: &str) {
    let target = Server::start(DEBUG);
    fill(source, data);
    restrict(source, rules);
    let has_dump = !rules.contains("-dump");
    let losses = data.iter().flat_map(|data| data.losses).filter(|_| !has_dump);
    let mut losses: Vec<&str> = losses.copied().collect();
    losses.sort_unstable();
    let options = if losses.is_empty() { "" } else { "--accept-losses" };
    let report = succeed(&target, source, &format!("{USER} {options}"));
    assert_eq!(lost_keys(&report), losses, "{report:#}");
    assert_eq!(report["data"]["keys_without_dump"] == 0, has_dump, "{report:#}");
    assert_copied(&target, source, data);
}

#[test]
fn all_types_are_copied_without_config() {
    check_managed_source(&Server::start(DEBUG), &[BASIC, REDIS_8, STACK], "");
}

#[test]
fn member_ttls_are_copied_or_reported_as_a_loss() {
    let source = Server::start(DEBUG);
    write(&source, &["SADD small a", "SADDEX small EX 9999 MEMBERS 1 b"]);
    eval(
        &source,
        "for n = 1, 300 do redis.call('SADDEX', 'large', 'EX', 9999 + n, 'MEMBERS', 2, n, \
         string.rep('x', 20000) .. n) end",
    );
    let reads = "DEBUG DIGEST,SPEXPIRETIME small MEMBERS 2 a b,SPEXPIRETIME large MEMBERS 2 1 300";
    for rules in ["", "-dump"] {
        let target = Server::start(DEBUG);
        restrict(&source, rules);
        succeed(&target, &source, USER);
        assert_copied(&target, &source, &[Data { writes: "", reads, losses: &[] }]);
    }
    restrict(&source, "-dump -spexpiretime");
    fail(&Server::start(&[]), &source, USER, "2 key(s) cannot be copied exactly");
}

#[test]
fn types_are_copied_without_dump() {
    check_managed_source(&Server::start(DEBUG), &[BASIC, REDIS_8, STACK], "-dump");
}

#[test]
#[ignore = "needs valkey-server"]
fn valkey_is_imported_under_acl_rules() {
    let source = Server::start_binary(&valkey(), DEBUG);
    ["", "-dump -memory"].iter().for_each(|rules| check_managed_source(&source, &[BASIC], rules));
    fail(&source, &Server::start(&[]), "--replace", "is not a Tsubame server");
}

#[test]
#[ignore = "needs redis-server-8.8"]
fn redis_8_8_is_imported_under_acl_rules() {
    let source = Server::start_binary(&redis(), DEBUG);
    for rules in ["", "-dump +vinfo +vrange +vemb +vgetattr", "+@all -@admin -dump -vrange"] {
        check_managed_source(&source, &[BASIC, REDIS_8], rules);
    }
}

#[test]
fn search_indexes_are_imported_into_a_cluster() {
    let (source, target) = (Server::start(&[]), super::start_cluster::<2>());
    let create = "FT.CREATE i PREFIX 1 d: SCHEMA t TEXT WEIGHT 2 n NUMERIC SORTABLE";
    write(&source, &[create, "FT.ALIASADD a i", "FT.SYNUPDATE i g red ruby"]);
    write(&source, &["HSET d:1 t red n 1", "HSET d:2 t ruby n 2", "HSET other t red"]);
    super::succeed(&target[0], &source, "");
    let query = ["FT.SEARCH", "a", "red", "SORTBY", "n", "WITHSCORES"];
    assert_eq!(target[1].client().call(&query), source.client().call(&query));
}

#[test]
#[ignore = "needs Redis Stack in TSUBAME_REDIS_STACK"]
fn import_works_with_redis_stack() {
    let peer = PathBuf::from(std::env::var_os("TSUBAME_REDIS_STACK").expect("the peer is named"));
    let source = Server::start_binary(&peer, DEBUG);
    for rules in ["+@all -@admin", "+@all -@admin -dump"] {
        check_managed_source(&source, &[BASIC, STACK], rules);
    }
    write(&source, &["TS.CREATE sums", "TS.CREATERULE series sums AGGREGATION sum 10"]);
    write(&source, &["FT.CREATE index LANGUAGE hindi SCHEMA name TEXT"]);
    let report = fail(&Server::start(&[]), &source, "", "cannot be copied: Invalid language");
    assert_eq!(lost_keys(&report), ["series", "sums"]);
    write(&source, &["FT.DROPINDEX index"]);
    source.client().call(&["FT.CREATE", "index", "PREFIX", "1", "a\nb", "SCHEMA", "n", "TEXT"]);
    fail(&Server::start(&[]), &source, "", "may stand for a line break");
}

#[test]
#[ignore = "slow"]
fn import_ends_after_a_late_index_has_scanned_the_target() {
    let (source, target) = (Server::start(&[]), Server::start(&[]));
    let script = "for i = 1, 1500 do redis.call('HSET', i, 't', string.rep('word ', 2000)) end";
    source.client().call(&["EVAL", script, "0"]);
    let tool = follow(&target, &source, "");
    write(&source, &["FT.CREATE i SKIPINITIALSCAN SCHEMA t TEXT"]);
    succeeded(terminate(tool));
    let info = node_text(&target, "INFO search");
    assert!(info.contains("indexes:1") && info.contains("indexing:0"), "{info}");
}

#[test]
fn index_is_refused_if_its_source_may_have_escaped_a_line_break() {
    let (source, target) = (Server::start(&[]), Server::start(&[]));
    write(&source, &[r"FT.CREATE i PREFIX 1 a\nb SCHEMA t TEXT"]);
    let line = format!("{} --from 127.0.0.1:{}", address(&target), start_future_proxy(source.port));
    failed(finish(spawn_line(&line)), "may stand for a line break");
    succeed(&target, &source, "");
}

/// Forwards connections to `port`. Each payload gets a future RDB version and, except for a module
/// value, a type that does not exist yet. `INFO` reports `SADD` as the command `NEXT`, and
/// `FT.INFO` has no aliases, as in Redis.
fn start_future_proxy(port: u16) -> u16 {
    fn forward_replies(server: TcpStream, mut client: TcpStream) -> io::Result<()> {
        let (mut server, mut line) = (BufReader::new(server), Vec::new());
        while server.read_until(b'\n', &mut line)? > 0 {
            let len = str::from_utf8(&line).ok().and_then(|it| it.strip_prefix(['$', '=']));
            if let Some(len) = len.and_then(|len| len.trim_end().parse::<usize>().ok()) {
                let mut bulk = vec![0; len + 2];
                server.read_exact(&mut bulk)?;
                if len > 10 && bulk[len - 10] > 0 && with_checksum(&bulk[..len]) == bulk[..len] {
                    (bulk[0], bulk[len - 10]) = (if bulk[0] == 7 { 7 } else { 99 }, 70);
                    bulk = [&with_checksum(&bulk[..len])[..], b"\r\n"].concat();
                }
                if let Some(at) = bulk.windows(13).position(|it| it == b"cmdstat_sadd:") {
                    bulk[at + 8..at + 12].copy_from_slice(b"next");
                }
                line.extend(bulk);
            }
            if line == b"+aliases\r\n" {
                line = b"+unknown\r\n".into();
            }
            client.write_all(&std::mem::take(&mut line))?;
        }
        Ok(())
    }
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let own_port = listener.local_addr().expect("an address").port();
    std::thread::spawn(move || -> io::Result<()> {
        loop {
            let (mut client, mut server) =
                (listener.accept()?.0, TcpStream::connect(("127.0.0.1", port))?);
            client.set_nodelay(true)?;
            let (from, to) = (server.try_clone()?, client.try_clone()?);
            std::thread::spawn(move || forward_replies(from, to));
            std::thread::spawn(move || {
                _ = io::copy(&mut client, &mut server);
                server.shutdown(Shutdown::Both)
            });
        }
    });
    own_port
}

#[test]
fn unknown_dump_format_is_read_with_ordinary_commands() {
    let (source, target) = (Server::start(DEBUG), Server::start(DEBUG));
    fill(&source, &[BASIC, STACK]);
    let line = format!("{} --from 127.0.0.1:{}", address(&target), start_future_proxy(source.port));
    failed(finish(spawn_line(&format!("{line} --check"))), "commands that Tsubame lacks: next");
    let report = succeeded(finish(spawn_line(&line)));
    // Module values have the same form in every version.
    assert_eq!(report["data"]["keys_without_dump"], 13, "{report:#}");
    assert_copied(&target, &source, &[BASIC, STACK]);
}

#[test]
fn source_without_expiry_times_is_read_with_pttl() {
    let (source, target) = (Server::start(&[]), Server::start(&[]));
    write(&source, &["SET key 1 EX 9999"]);
    restrict(&source, "-pexpiretime");
    succeed(&target, &source, USER);
    let ttl: u64 = call_node(&target, "TTL key")[1..].parse().expect("a TTL");
    assert!((9000..11000).contains(&ttl), "{ttl}");
}

fn check_cluster_source(source: &[Server], rules: &str) {
    let [sharded] = start_cluster();
    let standalone = Server::start(DEBUG);
    with_client(&source[0], async |client| {
        for n in 0..100 {
            client.set(format!("key:{n}"), n).await.expect("no error");
        }
    });
    source.iter().for_each(|node| restrict(node, rules));
    for target in [sharded, standalone] {
        assert_eq!(succeed(&target, &source[0], USER)["import"]["verified_keys"], 100);
        assert_eq!(digests(&[target], "0"), digests(source, "0"));
    }
}

#[test]
fn all_shards_of_a_cluster_are_read() {
    let source: [Server; 2] = start_cluster();
    fail(&source[0], &source[1], "--replace", "the source is the target");
    check_cluster_source(&source, "");
}

#[test]
#[ignore = "needs redis-server-8.8"]
fn redis_8_8_cluster_is_imported_under_acl_rules() {
    let options = [DEBUG, &["--cluster-enabled", "yes"]].concat();
    let source = [(); 2].map(|()| Server::start_binary(&redis(), &options));
    cluster::succeed(&format!("create --replicas 0 {}", addresses(&source)));
    ["", "-dump"].iter().for_each(|rules| check_cluster_source(&source, rules));
}

#[test]
#[ignore = "slow"]
fn huge_string_is_read_in_pieces_although_dump_is_allowed() {
    let (source, target) = (Server::start(DEBUG), Server::start(DEBUG));
    write(&source, &["SETRANGE huge 70000000 x"]);
    ok(&source, "CONFIG RESETSTAT");
    succeed(&target, &source, "");
    // The one call finds out whether the command is allowed.
    assert!(node_text(&source, "INFO commandstats").contains("cmdstat_dump:calls=1,"));
    assert_eq!(call_node(&target, "DEBUG DIGEST"), call_node(&source, "DEBUG DIGEST"));
}

/// Returns the peak resident memory of a process, in bytes.
#[cfg(target_os = "linux")]
fn peak_memory(process: &std::process::Child) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.id()));
    let status = status.expect("the process is running");
    let mut words = status.split_whitespace().skip_while(|word| *word != "VmHWM:");
    words.nth(1).and_then(|kib| kib.parse::<u64>().ok()).expect("a peak") << 10
}

/// The tool used to hold several copies of each value. The largest have 64 MB, and the source does
/// not reveal their sizes.
#[test]
#[ignore = "slow"]
#[cfg(target_os = "linux")]
fn tool_needs_less_memory_than_its_largest_value() {
    let source = Server::start(&["--rdbcompression", "no", "--enable-debug-command", "yes"]);
    let (target, client) = (Server::start(DEBUG), &mut source.client());
    write(&source, &["CONFIG SET notify-keyspace-events EA", "SET small 1"]);
    let import = |rules| {
        restrict(&source, rules);
        write(&target, &["FLUSHALL"]);
        let tool = follow(&target, &source, &format!("{USER} --quick-finish"));
        let peak = peak_memory(&tool);
        assert!(terminate(tool)["error"].is_null());
        peak
    };
    let baseline = import("");
    let script = "local value = string.rep('x', 16000) for n = 1, 4000 do \
        redis.call('APPEND', 'string', value) redis.call('ARINSERT', 'array', value) \
        redis.call('HSETEX', 'hash', 'EX', 9999, 'FIELDS', 1, n, n % 4 == 0 and value or n) end \
        redis.call('BF.RESERVE', 'filter', 0.01, 48000000) redis.call('BF.MADD', 'filter', 1, 2, 3, 4) \
        return redis.call('EXPIRE', 'string', 9999)";
    assert_eq!(client.call(&["EVAL", script, "0"]).to_string(), ":1");
    for rules in ["-memory", "-memory -dump"] {
        let growth = import(rules).saturating_sub(baseline);
        assert!(growth < 48 << 20, "{rules}: {growth}");
        assert_eq!(call_node(&target, "DEBUG DIGEST"), call_node(&source, "DEBUG DIGEST"));
        // The source chooses the size of the chunks of BF.SCANDUMP, and each is held whole.
        write(&source, &["DEL filter"]);
    }
}
