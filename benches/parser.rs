//! Benchmarks the request parser on pipelines of small, long and inline requests.

use std::hint::black_box;

use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use tsubame_base::protocol::{ParseStatus, RequestLimits, Span, parse_request};

#[path = "support/request.rs"]
mod request;

use request::encode;

const PIPELINE_DEPTH: usize = 64;
const LIMITS: RequestLimits = RequestLimits { bulk_bytes_max: 512 << 20, authenticated: true };

fn parse_pipeline(input: &mut [u8], spans: &mut Vec<Span>) {
    let mut position = 0;
    while position < input.len() {
        spans.clear();
        let status = parse_request(input, &mut position, spans, LIMITS, &mut None);
        assert!(matches!(status, Ok(ParseStatus::Request)));
        black_box(&spans);
    }
}

fn parse(c: &mut Criterion) {
    let key = "key:000000000001";
    let requests = [
        ("GET", encode(&["GET", key])),
        ("SET, 32 bytes", encode(&["SET", key, &"x".repeat(32)])),
        ("SET, 16 KiB", encode(&["SET", key, &"x".repeat(16 * 1024)])),
        ("MGET, 100 keys", encode(&[&["MGET"][..], &[key; 100]].concat())),
        ("inline SET", format!("SET {key} \"a quoted value\"\r\n").into_bytes()),
    ];
    let mut group = c.benchmark_group("parse");
    group.throughput(Throughput::Elements(PIPELINE_DEPTH as u64));
    for (name, request) in requests {
        let (pipeline, mut spans) = (request.repeat(PIPELINE_DEPTH), Vec::new());
        // Each iteration needs a copy, because the parser unquotes inline requests in place.
        group.bench_function(name, |b| {
            b.iter_batched_ref(
                || pipeline.clone(),
                |input| parse_pipeline(input, &mut spans),
                BatchSize::NumIterations(16),
            );
        });
    }
    group.finish();
}

criterion_group!(benches, parse);
criterion_main!(benches);
