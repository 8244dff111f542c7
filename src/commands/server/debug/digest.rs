//! DEBUG DIGEST and DIGEST-VALUE: hashes that are equal for equal data.
//!
//! The digest does not depend on the order of keys or of unordered elements. It matches the digest
//! of Valkey and Redis, so a dataset can be compared with the server that it was copied from.

use std::collections::BTreeMap;

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::value::Digest;
use tsubame_storage::keyspace::{Db, Key, KeyRef, Keyspace, ValueRef};
use tsubame_storage::tier::ColdReadError;

use crate::commands::{CommandResult, ManualCx};

pub(super) fn digest_dataset(cx: &mut ManualCx<'_>) -> CommandResult {
    let digest = cx.with_barrier(|ks| {
        let expiry_cutoff_ms = ks.expiry_cutoff_ms();
        let mut total = Digest::default();
        let mut parts = BTreeMap::<u16, Vec<&Db>>::new();
        for shard in 0..ks.store.shards.count() {
            for (number, db) in ks.shard(shard).dbs().iter().filter(|(_, db)| !db.is_empty()) {
                parts.entry(number).or_default().push(db);
            }
        }
        for (number, parts) in parts {
            total.mix(&u32::from(number).to_be_bytes());
            for entry in parts.into_iter().flat_map(Db::tables).flat_map(|table| table.iter()) {
                let entry = entry.expanded();
                let found = KeyRef::from(&*entry);
                let mut digest = Digest::default();
                digest.mix(found.key_bytes());
                mix_entry(&mut digest, ks, found, expiry_cutoff_ms)?;
                total.xor(&digest.0);
            }
        }
        Ok::<_, ColdReadError>(total)
    })??;
    write_digest(cx, &digest);
    Ok(())
}

pub(super) fn digest_values(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    let names: Vec<&[u8]> = args.from(2).iter().collect();
    let digests = cx.with_barrier(|ks| {
        let expiry_cutoff_ms = ks.expiry_cutoff_ms();
        let digest_of = |name: &&[u8]| {
            let (key, mut digest) = (Key::new(name), Digest::default());
            let shard = ks.shard(ks.store.shards.of_slot(key.slot));
            // A key that has expired but has not been deleted yet still has a digest.
            if let Some(found) = shard.db(ks.db).find(&key) {
                mix_entry(&mut digest, ks, KeyRef::from(&*found.expanded()), expiry_cutoff_ms)?;
            }
            Ok(digest)
        };
        names.iter().map(digest_of).collect::<Result<Vec<Digest>, ColdReadError>>()
    })??;
    cx.reply.array(digests.len());
    for digest in digests {
        write_digest(cx, &digest);
    }
    Ok(())
}

fn write_digest(cx: &mut ManualCx<'_>, digest: &Digest) {
    cx.reply.simple(&hex::encode(digest.0));
}

/// Reads a cold value into a copy of its entry, so that it does not stay in memory.
fn mix_entry(
    digest: &mut Digest,
    ks: &Keyspace<'_>,
    found: KeyRef<'_>,
    expiry_cutoff_ms: u64,
) -> Result<(), ColdReadError> {
    let mut copy = found.copy_of_stub();
    ks.store.load_stubs(copy.as_mut_slice())?;
    mix_value(digest, copy.as_ref().map_or(found, KeyRef::from), expiry_cutoff_ms)
}

fn mix_value(
    digest: &mut Digest,
    found: KeyRef<'_>,
    expiry_cutoff_ms: u64,
) -> Result<(), ColdReadError> {
    digest.mix_type(found.kind().descriptor());
    match found.value() {
        ValueRef::Int(int) => digest.mix(itoa::Buffer::new().format(int).as_bytes()),
        ValueRef::Bytes(bytes) => digest.mix(bytes),
        ValueRef::Obj(obj) => obj.digest_with_cold_nodes(digest, expiry_cutoff_ms)?,
    }
    if found.expires_at_ms().is_some() {
        digest.xor(b"!!expire!!");
    }
    Ok(())
}
