//! While the data, stored compactly, fits in 80% of `maxmemory`, no key is evicted and no write is
//! refused. Each run draws another mixture of types, sizes and schemas; `TSUBAME_MIXTURE_SEED`
//! repeats one.

use std::time::Instant;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, SeedableRng};

use crate::support::commands::{call, info};
use crate::support::{Client, Reply, Server, TEST_TIMEOUT, TIMEOUT, encode, wait_until};
use crate::tools::cluster::{address, succeed};
use crate::tools::import;

type Command = Vec<String>;

/// The commands that write some keys, or replace them with equal values, and those that read them.
pub(crate) struct Mixture {
    pub(crate) writes: Vec<Command>,
    reads: Vec<Command>,
}

impl Mixture {
    /// Returns about `bytes` of values in four shapes, and many counters. All keys have the `prefix`.
    pub(crate) fn random(rng: &mut StdRng, prefix: &str, bytes: usize) -> Self {
        let shapes = ["record", "page", "row", "job", "session", "queue", "stream"];
        let mut keys = Vec::new();
        for shape in shapes.choose_multiple(rng, 4) {
            let mut written = 0;
            while written < bytes / 4 {
                let key = Self::of_key(shape, &format!("{prefix}{shape}:{written}"), rng);
                written += key.writes.iter().flatten().map(String::len).sum::<usize>();
                keys.push(key);
            }
        }
        keys.extend((0..bytes / 2000).map(|n| Self::of_key("", &format!("{prefix}{n}"), rng)));
        if rng.random() {
            keys.shuffle(rng);
        }
        let (writes, reads): (Vec<_>, Vec<_>) =
            keys.into_iter().map(|it| (it.writes, it.reads)).unzip();
        Self { writes: writes.concat(), reads: reads.concat() }
    }

    fn of_key(shape: &str, key: &str, rng: &mut StdRng) -> Self {
        let (tenant, number) = (rng.random_range(0..100), rng.random_range(10..60));
        let mut text = |records: usize| {
            String::from_iter((0..records).map(|_| {
                let id: u64 = rng.random();
                format!(
                    "{{{shape}:{id:x},status:awaiting_dispatch,shipping:{{method:standard,\
                     warehouse:north,insured:false}},payment:{{provider:bank_transfer,currency:EUR}},\
                     customer:{{language:en-GB,newsletter:false,tier:{}}}}}",
                    id % 7
                )
            }))
        };
        let (writes, read) = match shape {
            "record" => (format!("SET @ {}", text(4)), "GET @"),
            "page" => (format!("SET @ {} PXAT 9000000000000", text(4 * number)), "GET @"),
            "row" => {
                let field =
                    |n| format!(" the_column_number_{n}_of_the_customer_number_{tenant} {number}");
                (format!("HSET @{}", String::from_iter((0..20).map(field))), "HGETALL @")
            }
            "job" => (format!("HSET @ name mail data {} attempts {number}", text(4)), "HGETALL @"),
            "session" => (
                format!("HSETEX @ PXAT 9000000000000 FIELDS 2 user {number} cart {}", text(4)),
                "HGET @ cart",
            ),
            "queue" => {
                let push = |_| format!(";LPUSH @ {} {}", text(2), text(2));
                (
                    format!("DEL @{}", String::from_iter((0..40 * number).map(push))),
                    "LRANGE @ 0 999",
                )
            }
            "stream" => {
                let add = |id| format!(";XADD @ {id}-1 event {}", text(4));
                (
                    format!("DEL @{}", String::from_iter((0..40 * number).map(add))),
                    "XRANGE @ - + COUNT 500",
                )
            }
            _ => ("SET @ 1".to_owned(), "EXISTS @"),
        };
        let parse = |line: &str| {
            Vec::from_iter(line.split(' ').map(|it| if it == "@" { key } else { it }.to_owned()))
        };
        // The second read expands the value.
        Self { writes: writes.split(';').map(parse).collect(), reads: vec![parse(read); 2] }
    }
}

/// Sends the commands in pipelines. None may fail.
pub(crate) fn run_all(client: &mut Client, commands: &[Command]) {
    for commands in commands.chunks(20) {
        let mut request = Vec::new();
        commands.iter().for_each(|command| encode(&mut request, command));
        client.send_raw(&request).expect("the server is running");
        for command in commands {
            let reply = client.read().expect("the server replies");
            assert!(!matches!(reply, Reply::Error(_)), "{:?}: {reply}", &command[..2]);
        }
    }
}

fn number(server: &Server, field: &str) -> u64 {
    info(&mut server.client(), "everything", field).parse().expect("the field is a number")
}

fn ok(server: &Server, line: &str) {
    assert_eq!(call(&mut server.client(), line), "+OK", "{line}");
}

/// The command holds the barrier. The other workers must not spin for their background work.
fn digest_while_other_workers_sleep(server: &Server, workers: u128) -> String {
    let (mut client, start) = (server.client(), Instant::now());
    for line in ["MULTI", "INFO stats", "DEBUG DIGEST", "INFO stats"] {
        call(&mut client, line);
    }
    client.send(&[b"EXEC"]).expect("the server is running");
    let Ok(Reply::Array(replies)) = client.read() else { panic!("the transaction has failed") };
    let [before, after] = [0, 2].map(|index| {
        let info = replies[index].to_string();
        let (_, value) = info.split_once("eventloop_cycles:").expect("the field exists");
        let digits = String::from_iter(value.chars().take_while(char::is_ascii_digit));
        digits.parse::<u128>().expect("the field is a number")
    });
    let elapsed_ms = start.elapsed().as_millis();
    assert!(
        after - before < workers * (100 + elapsed_ms / 10),
        "{before}, {after}, {elapsed_ms} ms"
    );
    replies[1].to_string()
}

/// A server that a mixture fills to 80%.
struct Fixture {
    server: Server,
    mixture: Mixture,
    /// The options for another server with the same limit.
    options: String,
    digest: String,
}

impl Fixture {
    fn new(options: &str) -> Self {
        let seed = std::env::var("TSUBAME_MIXTURE_SEED")
            .map_or(rand::random(), |it| it.parse().expect("a seed"));
        Self::with_seed(options, seed)
    }

    fn with_seed(options: &str, seed: u64) -> Self {
        // Beside other tests, an unoptimized server takes a minute to load this much data.
        TIMEOUT.set(5 * TEST_TIMEOUT);
        let rng = &mut StdRng::seed_from_u64(seed);
        let policies = ["noeviction", "allkeys-lru", "allkeys-lfu", "allkeys-lrm", "volatile-ttl"];
        let (policy, threads) =
            (policies[rng.random_range(0..5)], [1, 2, 16][rng.random_range(0..3)]);
        let options = format!("--threads {threads} --enable-debug-command yes {options}");
        println!("seed {seed}: {options} {policy}");
        let (server, mixture) =
            (Server::start(&words(&options)), Mixture::random(rng, "", 36 << 20));
        if options.contains("cluster-enabled") {
            succeed(&format!("create --replicas 0 {}", address(&server)));
        }
        run_all(&mut server.client(), &mixture.writes);
        // A server compacts at once what it has no room for, except for 256 KiB. Any more pending
        // bytes would raise the limit, and hide memory that the other server wastes.
        ok(&server, "CONFIG SET maxmemory 1");
        wait_until("the data is compact", || {
            number(&server, "compression_pending_bytes") <= 300 << 10
        });
        let max =
            (number(&server, "used_memory") - number(&server, "mem_not_counted_for_evict")) / 4 * 5;
        assert!(max < 24 << 20, "the data must fit only if it is compact: {max}");
        ok(&server, &format!("CONFIG SET maxmemory {max} maxmemory-policy {policy}"));
        let digest = digest_while_other_workers_sleep(&server, threads);
        Self {
            server,
            mixture,
            options: format!("{options} --maxmemory {max} --maxmemory-policy {policy}"),
            digest,
        }
    }

    fn start_other(&self) -> Server {
        Server::start(&words(&self.options))
    }

    #[track_caller]
    fn assert_complete(&self, server: &Server) {
        ok(server, "SET 0 1");
        assert_eq!(number(server, "evicted_keys"), 0);
        assert_eq!(call(&mut server.client(), "DEBUG DIGEST"), self.digest);
    }
}

fn words(options: &str) -> Vec<&str> {
    options.split_whitespace().collect()
}

#[test]
#[ignore = "slow"]
fn data_fits_after_reads_rewrites_and_restarts() {
    let mut fixture = Fixture::new("--appendonly yes --auto-aof-rewrite-percentage 0");
    let options = fixture.options.clone();
    fixture.server.restart(&words(&options));
    fixture.assert_complete(&fixture.server);
    ok(&fixture.server, "SAVE");
    fixture.server.restart(&words(&format!("{options} --appendonly no")));
    fixture.assert_complete(&fixture.server);
    for commands in [&fixture.mixture.reads, &fixture.mixture.writes] {
        run_all(&mut fixture.server.client(), commands);
    }
    fixture.assert_complete(&fixture.server);
}

#[test]
#[ignore = "slow"]
fn data_fits_after_a_full_sync_an_import_and_a_restore() {
    check_sync_import_and_restore(&Fixture::new(""));
}

/// Regression test: the copy of a long compressed string counted towards the limit if the thread that
/// writes the snapshot dropped it before the worker did. This mixture has a few among many small keys.
#[test]
#[ignore = "slow"]
fn snapshots_of_long_compressed_strings_evict_nothing() {
    check_sync_import_and_restore(&Fixture::with_seed("", 9_325_971_218_829_786_842));
}

fn check_sync_import_and_restore(fixture: &Fixture) {
    let (source, replica) = (&fixture.server, fixture.start_other());
    ok(&replica, &format!("REPLICAOF {}", address(source).replace(':', " ")));
    wait_until("the replica is in sync", || {
        info(&mut replica.client(), "replication", "master_link_status") == "up"
    });
    // This fills the backlogs.
    let mut writer = source.client();
    run_all(&mut writer, &fixture.mixture.writes);
    assert_eq!(call(&mut writer, "WAIT 1 0"), ":1");
    ok(&replica, "REPLICAOF NO ONE");
    fixture.assert_complete(&replica);

    let imported = fixture.start_other();
    import::succeed(&imported, source, "");
    fixture.assert_complete(&imported);

    let restored = fixture.start_other();
    ok(source, "SAVE");
    let mut tool = std::process::Command::new(Server::binary());
    tool.args(["backup", "restore"])
        .arg(source.dir().join("dump.rdb"))
        .args(["--to", &address(&restored)]);
    let output = tool.output().expect("the tool starts");
    assert!(output.status.success(), "{}", output.stderr.escape_ascii());
    fixture.assert_complete(&restored);
    fixture.assert_complete(source);
}

#[test]
#[ignore = "slow"]
fn data_fits_after_all_slots_have_moved() {
    let fixture = Fixture::new("--cluster-enabled yes");
    let (old, new) = (&fixture.server, fixture.start_other());
    succeed(&format!("add-node {} {}", address(old), address(&new)));
    succeed(&format!("remove-node {} {}", address(&new), address(old)));
    fixture.assert_complete(&new);
}
