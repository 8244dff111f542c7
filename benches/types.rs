//! Benchmarks building, searching and iterating each collection type, in its compact and its large
//! encoding.

use std::hint::black_box;

use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use tsubame_types::stream::StreamId;

#[path = "support/values.rs"]
mod values;

#[global_allocator]
static ALLOCATOR: tsubame_base::sys::Allocator = tsubame_base::sys::Allocator;

/// Measures one type. `find` gets the index and the bytes of an element, and must find it.
/// `iterate` visits all elements.
fn bench_type<T>(
    c: &mut Criterion,
    name: &str,
    build: impl Fn(&[Vec<u8>]) -> T,
    find: impl Fn(&T, usize, &[u8]) -> bool,
    iterate: impl Fn(&T),
) {
    let mut group = c.benchmark_group(name);
    for size in values::SIZES {
        let elements = values::elements(size);
        let value = build(&elements);
        group.throughput(Throughput::Elements(size as u64));
        group.bench_function(BenchmarkId::new("build and free", size), |b| {
            b.iter(|| build(&elements));
        });
        group.bench_function(BenchmarkId::new("find", size), |b| {
            b.iter(|| {
                for (index, element) in elements.iter().enumerate() {
                    assert!(find(black_box(&value), index, element));
                }
            });
        });
        group.bench_function(BenchmarkId::new("iterate", size), |b| b.iter(|| iterate(&value)));
    }
    group.finish();
}

fn consume(items: impl Iterator) {
    items.for_each(|item| drop(black_box(item)));
}

fn types(c: &mut Criterion) {
    bench_type(
        c,
        "list",
        values::list,
        |list, index, _| list.read(index as i64, |item| _ = black_box(item)).is_some(),
        |list| list.for_each(0, list.len(), |item| _ = black_box(item)),
    );
    bench_type(
        c,
        "hash",
        values::hash,
        |hash, _, field| hash.get(field, 0).is_some(),
        |hash| consume(hash.iter(0)),
    );
    bench_type(
        c,
        "set",
        values::set,
        |set, _, member| set.contains(member),
        |set| consume(set.iter()),
    );
    bench_type(
        c,
        "sorted set",
        values::sorted_set,
        |set, _, member| set.rank(member).is_some(),
        |set| consume(set.iter(0..set.len())),
    );
    bench_type(
        c,
        "stream",
        values::stream,
        |stream, index, _| stream.entries.get(StreamId::new(index as u64 + 1, 0)).is_some(),
        |stream| consume(stream.entries.iter()),
    );
}

criterion_group!(benches, types);
criterion_main!(benches);
