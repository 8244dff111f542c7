//! DEBUG DIGEST and DIGEST-VALUE: hashes that are equal for equal data.
//!
//! The digest does not depend on the order of keys or of unordered elements. It matches the digest
//! of Valkey and Redis, so a dataset can be compared with the server that it was copied from.

use sha1::{Digest as _, Sha1};
use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Key, KeyRef, Obj, ObjType, ValueRef};
use tsubame_types::double::format_grisu;
use tsubame_types::listpack::Value;

use crate::commands::{CommandResult, ManualCx};

pub(super) fn digest_dataset(cx: &mut ManualCx<'_>) -> CommandResult {
    let digest = cx.with_barrier(|ks| {
        let expiry_cutoff_ms = ks.expiry_cutoff_ms();
        let mut total = DataDigest::default();
        for db in 0..ks.store.databases() {
            let shards = (0..ks.store.shards.count()).map(|shard| ks.shard(shard));
            let mut entries = shards
                .flat_map(|shard| shard.db(db).tables())
                .flat_map(|table| table.iter())
                .peekable();
            if entries.peek().is_some() {
                total.mix(&u32::from(db).to_be_bytes());
            }
            for entry in entries {
                let found = KeyRef::from(entry);
                let mut digest = DataDigest::default();
                digest.mix(found.key_bytes());
                digest.mix_value(found, expiry_cutoff_ms);
                total.xor(&digest.0);
            }
        }
        total
    })?;
    write_digest(cx, &digest);
    Ok(())
}

pub(super) fn digest_values(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    let names: Vec<&[u8]> = args.from(2).iter().collect();
    let digests = cx.with_barrier(|ks| {
        let expiry_cutoff_ms = ks.expiry_cutoff_ms();
        let digest_of = |name: &&[u8]| {
            let (key, mut digest) = (Key::new(name), DataDigest::default());
            let shard = ks.shard(ks.store.shards.of_slot(key.slot));
            // A key that has expired but has not been deleted yet still has a digest.
            if let Some(found) = shard.db(ks.db).find(&key) {
                digest.mix_value(KeyRef::from(found), expiry_cutoff_ms);
            }
            digest
        };
        names.iter().map(digest_of).collect::<Vec<DataDigest>>()
    })?;
    cx.reply.array(digests.len());
    for digest in digests {
        write_digest(cx, &digest);
    }
    Ok(())
}

fn write_digest(cx: &mut ManualCx<'_>, digest: &DataDigest) {
    cx.reply.simple(&hex::encode(digest.0));
}

#[derive(Default)]
struct DataDigest([u8; 20]);

impl DataDigest {
    /// XORs the hash of `part` into the digest. The order of calls does not matter.
    fn xor(&mut self, part: &[u8]) {
        let hash: [u8; 20] = Sha1::digest(part).into();
        self.0.iter_mut().zip(hash).for_each(|(a, b)| *a ^= b);
    }

    /// Mixes `part` into the digest. The order of calls matters.
    fn mix(&mut self, part: &[u8]) {
        self.xor(part);
        self.0 = Sha1::digest(self.0).into();
    }

    /// Adds a name-value pair. The order of pairs does not matter.
    fn xor_pair(&mut self, name: Value<'_>, value: &[u8]) {
        let mut pair = Self::default();
        pair.mix(name.bytes(&mut itoa::Buffer::new()));
        pair.mix(value);
        self.xor(&pair.0);
    }

    fn mix_value(&mut self, found: KeyRef<'_>, expiry_cutoff_ms: u64) {
        let kind: u32 = match found.kind() {
            ObjType::String => 0,
            ObjType::List => 1,
            ObjType::Set => 2,
            ObjType::Zset => 3,
            ObjType::Hash => 4,
            ObjType::Stream => 6,
        };
        self.mix(&kind.to_be_bytes());
        let mut digits = itoa::Buffer::new();
        match found.value() {
            ValueRef::Int(int) => self.mix(digits.format(int).as_bytes()),
            ValueRef::Bytes(bytes) => self.mix(bytes),
            ValueRef::Obj(obj) => self.mix_obj(obj, expiry_cutoff_ms),
        }
        if found.expires_at_ms().is_some() {
            self.xor(b"!!expire!!");
        }
    }

    fn mix_obj(&mut self, obj: &Obj, expiry_cutoff_ms: u64) {
        let mut digits = itoa::Buffer::new();
        match obj {
            Obj::Int(_) | Obj::Raw(_) | Obj::Long(_) => {
                unreachable!("string values are handled by the caller")
            }
            Obj::List(list) => list.iter().for_each(|item| self.mix(item.bytes(&mut digits))),
            Obj::Set(set) => set.iter().for_each(|item| self.xor(item.bytes(&mut digits))),
            Obj::Zset(zset) => {
                for (member, score) in zset.iter(0..zset.len()) {
                    self.xor_pair(member, format_grisu(score).as_bytes());
                }
            }
            Obj::Hash(hash) => {
                for (name, value) in hash.iter(expiry_cutoff_ms) {
                    self.xor_pair(name, value.bytes(&mut digits));
                }
            }
            Obj::Stream(stream) => {
                for entry in stream.entries.iter() {
                    self.mix(format!("{}.{}", entry.id.ms, entry.id.seq).as_bytes());
                    for (name, value) in entry.fields() {
                        self.mix(name.bytes(&mut digits));
                        self.mix(value.bytes(&mut digits));
                    }
                }
            }
        }
    }
}
