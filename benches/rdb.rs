//! Benchmarks encoding and decoding an RDB file in memory, for each value type. Both include the
//! checksum and LZF compression.

use std::hint::black_box;

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use tsubame_storage::keyspace::{Entry, Obj};
use tsubame_storage::rdb::{Checksum, Encoder, Format, Item, Parser};

#[path = "support/values.rs"]
mod values;

#[global_allocator]
static ALLOCATOR: tsubame_base::sys::Allocator = tsubame_base::sys::Allocator;

/// The approximate number of elements in each file.
const ELEMENTS: usize = 20_000;

type Build = fn(&[Vec<u8>]) -> Obj;

const COLLECTIONS: [(&str, Build); 5] = [
    ("list", |elements| Obj::List(values::list(elements))),
    ("hash", |elements| Obj::Hash(values::hash(elements))),
    ("set", |elements| Obj::Set(values::set(elements))),
    ("sorted set", |elements| Obj::Zset(values::sorted_set(elements))),
    ("stream", |elements| Obj::Stream(Box::new(values::stream(elements)))),
];

fn encode(entries: &[Entry]) -> Vec<u8> {
    let encoder = Encoder { format: Format::Valkey80, compress: true };
    let mut file = Vec::new();
    encoder.header(&mut file);
    encoder.select_db(&mut file, 0);
    for entry in entries {
        encoder.entry(&mut file, entry, None).expect("the format supports all types");
    }
    encoder.eof(&mut file);
    let checksum = Checksum::compute(&file);
    file.extend_from_slice(&checksum.to_le_bytes());
    file
}

/// Decodes and frees every value. Returns the number of keys.
fn decode(file: &[u8]) -> usize {
    let (mut parser, limits, mut keys) = (Parser::new(file), values::limits(), 0);
    loop {
        match parser.next().expect("the file is valid") {
            Item::Key(record) => {
                black_box(record.decode(&limits, 0).expect("the value is valid"));
                keys += 1;
            }
            Item::End => return keys,
            _ => {}
        }
    }
}

fn bench_file(c: &mut Criterion, name: &str, entries: &[Entry], elements_per_key: usize) {
    let file = encode(entries);
    let mut group = c.benchmark_group(format!("rdb {name}"));
    group.throughput(Throughput::Elements((entries.len() * elements_per_key) as u64));
    group.bench_function("encode", |b| b.iter(|| encode(entries)));
    group.bench_function("decode", |b| b.iter(|| assert_eq!(decode(&file), entries.len())));
    group.finish();
}

fn rdb(c: &mut Criterion) {
    let keys = values::elements(ELEMENTS);
    let strings: Vec<_> = keys.iter().map(|key| Entry::string(key, &key.repeat(2), None)).collect();
    bench_file(c, "string", &strings, 1);
    for (name, build) in COLLECTIONS {
        for size in values::SIZES {
            let elements = values::elements(size);
            let entry = |key: &Vec<u8>| Entry::object(key, build(&elements), None);
            let entries: Vec<_> = keys[..ELEMENTS / size].iter().map(entry).collect();
            bench_file(c, &format!("{name} of {size}"), &entries, size);
        }
    }
}

criterion_group!(benches, rdb);
criterion_main!(benches);
