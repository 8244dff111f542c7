//! A large string is saved and loaded in pieces.

use rand::rngs::StdRng;
use rand::{Rng, RngCore, SeedableRng};

use crate::support::commands::{call, info, start};
use crate::support::{Client, Server, wait_until};

const OPTIONS: [&str; 4] = ["--enable-debug-command", "yes", "--threads", "2"];
const MIB: usize = 1 << 20;

/// Writes a string of `mib` MiB, of which the first `random_mib` are incompressible.
fn fill(client: &mut Client, key: &str, mib: usize, random_mib: usize) {
    let mut block = vec![0; MIB];
    call(client, &format!("SETRANGE {key} {} x", mib * MIB - 1));
    for index in 0..mib {
        if index < random_mib {
            rand::rng().fill_bytes(&mut block)
        } else {
            block.fill(index as u8)
        }
        client.call(&[b"SETRANGE", key.as_bytes(), (index * MIB).to_string().as_bytes(), &block]);
    }
}

/// Calls `write` until a save has ended, and restarts the server from that file.
fn save_and_restart(server: &mut Server, mut write: impl FnMut(&mut Client)) -> u64 {
    let client = &mut server.client();
    let digest = call(client, "DEBUG DIGEST");
    assert_eq!(call(client, "BGSAVE"), "+Background saving started");
    while info(client, "persistence", "rdb_bgsave_in_progress") == "1" {
        write(client);
    }
    assert_eq!(info(client, "persistence", "rdb_last_bgsave_status"), "ok");
    let peak = server.peak_rss();
    server.kill();
    server.start_again(&OPTIONS);
    assert_eq!(call(&mut server.client(), "DEBUG DIGEST"), digest);
    peak
}

#[test]
fn snapshot_has_the_bytes_from_before_any_kind_of_write() {
    let seed = rand::random();
    println!("seed {seed}");
    let (rng, mut server) = (&mut StdRng::seed_from_u64(seed), start(&OPTIONS[2..]));
    for (key, random_mib) in [("a", 0), ("b", 1), ("c", 6), ("d", 5)] {
        fill(&mut server.client(), key, 6, random_mib);
    }
    for compression in ["yes", "no"] {
        call(&mut server.client(), &format!("CONFIG SET rdbcompression {compression}"));
        save_and_restart(&mut server, |client| {
            let [key, other] = [(); 2].map(|()| rng.random_range('a'..='e'));
            let at = rng.random_range(0..7 * MIB);
            let line = match rng.random_range(0..200) {
                0 => format!("RENAME {key} {other}"),
                1 => format!("SET {key} {}", "x".repeat(6 * MIB)),
                2..20 => format!("APPEND {key} more"),
                20..80 => format!("SETRANGE {key} {at} {}", "y".repeat(5000)),
                80..140 => format!("BITFIELD {key} INCRBY u16 {} 257 INCRBY u8 0 1", 8 * at),
                _ => format!("SETBIT {key} {} 1", 8 * at),
            };
            call(client, &line);
        });
    }
}

/// Regression test: the save took three times the memory of the string, and the load twice.
#[test]
#[cfg(target_os = "linux")]
fn save_and_load_need_no_second_copy() {
    const LEN_MIB: usize = 96;
    for random_mib in [LEN_MIB, 8] {
        let mut server = start(&OPTIONS[2..]);
        fill(&mut server.client(), "bitmap", LEN_MIB, random_mib);
        let (limit, mut bit) = (server.peak_rss() + (LEN_MIB * MIB / 2) as u64, 0);
        let peak = save_and_restart(&mut server, |client| {
            bit += 1;
            call(client, &format!("SETBIT bitmap {} 1", 8 * LEN_MIB * MIB - bit));
        });
        assert!(peak.max(server.peak_rss()) < limit, "{peak}, {}, {limit}", server.peak_rss());
    }
}

/// Regression test: the snapshot kept every replaced string while its destination was slow.
#[test]
#[cfg(target_os = "linux")]
fn replaced_strings_count_toward_the_limits_of_a_snapshot() {
    const KEYS: usize = 150;
    let server = start(&["--repl-diskless-sync-delay", "0", "--rdbcompression", "no"]);
    let (client, value) = (&mut server.client(), vec![b'v'; 2 * MIB]);
    (0..KEYS).for_each(|key| _ = client.call(&[b"SET", key.to_string().as_bytes(), &value]));
    let before = server.peak_rss();
    // This replica reads nothing, and the log keeps only deletions.
    let mut replica = server.client();
    call(&mut replica, "REPLCONF capa eof");
    replica.send(&["PSYNC", "?", "-1"]).expect("the server is running");
    wait_until("the sync starts", || info(client, "persistence", "rdb_bgsave_in_progress") == "1");
    for key in 0..KEYS {
        call(client, &format!("DEL {key}"));
        call(client, &format!("SETRANGE new:{key} {} v", 2 * MIB - 1));
    }
    let growth = server.peak_rss() - before;
    assert!(growth < (KEYS * MIB * 3 / 2) as u64, "{growth} bytes");
}
