//! Fuzzes the decoders of the probabilistic types: RDB values and the headers of `LOADCHUNK`. None
//! may panic. An accepted value must be usable and must round-trip.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tsubame_probabilistic::bloom::{self, Bloom};
use tsubame_probabilistic::count_min::{self, CountMin};
use tsubame_probabilistic::cuckoo::{self, Cuckoo};
use tsubame_probabilistic::t_digest::{self, TDigest};
use tsubame_probabilistic::top_k::{self, TopK};
use tsubame_probabilistic::{Filter, Stored};
use tsubame_storage::keyspace::value::{TypeDescriptor, register_extension_types};
use tsubame_storage::keyspace::{Entry, Obj, Typed};
use tsubame_storage::rdb::{Checksum, Decoded, Encoder, Format, dump, restore};
use tsubame_types::Limits;
use tsubame_types::hash::HashLimits;
use tsubame_types::list::NodeLimit;
use tsubame_types::set::SetLimits;
use tsubame_types::zset;

static TYPES: [&TypeDescriptor; 5] =
    [&bloom::TYPE, &cuckoo::TYPE, &count_min::TYPE, &top_k::TYPE, &t_digest::TYPE];

const BYTES_MAX: u64 = 1 << 12;

fuzz_target!(init: register_extension_types(Box::new(TYPES)), |bytes: &[u8]| {
    if let Some(mut filter) = from_header(bytes) {
        use_bloom(&mut filter);
    }
    if let Some(mut filter) = from_header(bytes) {
        use_cuckoo(&mut filter);
    }
    // The first byte selects the type. Add a valid header and footer, so that the rest is decoded.
    let Some((selector, items)) = bytes.split_first() else { return };
    let id = TYPES[usize::from(*selector) % TYPES.len()].module_id().expect("a module type");
    let mut payload = [&[7, 0x81][..], &id.to_be_bytes(), items, &[10, 0]].concat();
    payload.extend_from_slice(&Checksum::compute(&payload).to_le_bytes());
    let Some(mut entry) = load(&payload) else { return };
    use_value(entry.obj_mut().expect("the value is not a string"));
    let encoder = Encoder { format: Format::Redis10, compress: false };
    let payload = dump(&encoder, entry.value()).expect("this format supports modules");
    assert!(load(&payload).is_some(), "failed to restore the dump of {entry:?}");
});

fn from_header<T: Filter>(header: &[u8]) -> Option<T> {
    T::bytes_for_header(header).filter(|bytes| *bytes <= BYTES_MAX)?;
    let mut filter = T::from_header(header).expect("the header is valid");
    assert_eq!(filter.header(), header);
    _ = filter.load_chunk(header.len() as u64 + 1, header);
    Some(filter)
}

fn load(payload: &[u8]) -> Option<Entry> {
    let limits = Limits {
        list: NodeLimit::new(4),
        set: SetLimits { intset_entries: 4, listpack_entries: 4, listpack_value: 8 },
        zset: zset::Limits { entries: 4, value_bytes: 8 },
        hash: HashLimits { listpack_entries: 4, listpack_value: 8 },
        bitmap_bytes: 1 << 18,
    };
    match restore(payload, b"key", None, &limits, 0, true) {
        Ok(Decoded::Entry(entry)) => Some(entry),
        _ => None,
    }
}

fn use_value(obj: &mut Obj) {
    if let Some(filter) = Stored::<Bloom>::of_mut(obj) {
        use_bloom(filter);
    } else if let Some(filter) = Stored::<Cuckoo>::of_mut(obj) {
        use_cuckoo(filter);
    } else if let Some(sketch) = Stored::<CountMin>::of_mut(obj) {
        sketch.increment(b"a", 1);
        CountMin::weighted_sum(&[(CountMin::clone(sketch), 2)]);
    } else if let Some(sketch) = Stored::<TopK>::of_mut(obj) {
        (0..8).for_each(|item| _ = sketch.add(&[item], u32::from(item) * 10_000));
    } else if let Some(digest) = Stored::<TDigest>::of_mut(obj) {
        _ = (digest.quantile(0.3), digest.weight_below(1.0), digest.trimmed_mean(0.1, 0.9));
        _ = digest.add(&[1.0, f64::MAX]);
    }
}

fn use_bloom(filter: &mut Bloom) {
    for item in 0..8 {
        if filter.add(&[item], &|_, total| total <= BYTES_MAX).is_ok() {
            assert!(filter.contains(&[item]));
        }
    }
}

fn use_cuckoo(filter: &mut Cuckoo) {
    let mut added = Vec::from_iter(0..8);
    added.retain(|item| filter.add(&[*item], 32, &|_, total| total <= BYTES_MAX).is_ok());
    assert!(added.iter().all(|item| filter.delete(&[*item])));
}
