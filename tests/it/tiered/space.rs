//! Records are released with their keys, and defragmentation keeps every key readable.

use super::{
    TWO_WORKERS, assert_values, call, fill, for_each_key, info, key, run_all, start_demoting_all,
    start_limited, try_fill, wait_for_info,
};

#[test]
fn removing_a_key_releases_its_record() {
    let server = start_demoting_all(&[]);
    let client = &mut server.client();
    for lines in [
        &["DEL key:0 key:1"][..],
        &["UNLINK key:0 key:1"],
        &["PEXPIRE key:0 1", "PEXPIRE key:1 1"],
        &["FLUSHDB"],
        &["FLUSHALL SYNC"],
        &["FLUSHALL ASYNC"],
        &["SET key:0 new", "RENAME key:0 key:1", "APPEND key:1 er", "GETDEL key:1"],
        &["MULTI", "DEL key:0", "COPY key:1 key:0", "FLUSHALL", "EXEC"],
        &["SAVE", "DEBUG RELOAD", "FLUSHALL"],
        &["CONFIG SET maxmemory-policy allkeys-lru maxmemory 1"],
    ] {
        fill(&server, "key", 0..2, 0);
        assert!(info(&server, "tiered_used_bytes") > 0);
        run_all(client, lines);
        wait_for_info(&server, "tiered_used_bytes", "0");
        wait_for_info(&server, "tiered_cold_keys", "0");
    }
}

#[test]
fn defragmentation_finds_keys_that_have_moved() {
    const KEYS: usize = 1000;
    let server = start_limited("9mb", TWO_WORKERS);
    let client = &mut server.client();
    // One key in eight outlives the others in its block.
    let every_eighth = |first: usize| (first..KEYS).step_by(32);
    fill(&server, "key", 0..KEYS, 0);
    for (first, name, target) in [(0, "MOVE", ""), (8, "RENAME", "renamed"), (16, "COPY", "copy")] {
        for_each_key(client, every_eighth(first), |number| {
            let target = if target.is_empty() { "1".to_owned() } else { key(target, number) };
            vec![name.to_owned(), key("key", number), target]
        });
    }
    run_all(client, &["SWAPDB 0 2", "SELECT 2"]);
    let others = (0..KEYS).filter(|number| number % 8 != 0);
    for version in 1..=3 {
        assert_eq!(try_fill(client, "key", others.clone(), version), Ok(()));
    }
    assert!(info(&server, "tiered_defrag_bytes") > 0, "the device was not defragmented");
    assert_values(client, "key", others, 3);
    assert_values(client, "renamed", every_eighth(8), 0);
    assert_values(client, "copy", every_eighth(16), 0);
    assert_values(client, "key", every_eighth(16).chain(every_eighth(24)), 0);
    run_all(client, &["SELECT 1"]);
    assert_values(client, "key", every_eighth(0), 0);
    assert_eq!(call(client, "FLUSHALL"), "+OK");
    wait_for_info(&server, "tiered_used_bytes", "0");
}
