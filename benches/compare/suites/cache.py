"""Measures a cache with Zipf-distributed keys that is smaller than its working set."""

import json
import random
from itertools import accumulate, count
from zlib import crc32

from .. import BenchError, generators, records, resp
from ..server import Server, running
from ..session import Session
from ..workloads import key_name
from .suite import Suite

KEYS = 1_000_000
EXPONENT = 0.99
# Equal bytes would flatter a server that compresses.
VALUE = random.Random(0).randbytes(400)
MAXMEMORY_MIB = 32
WARMUP_LOOKUPS = 250_000
LOOKUPS = 100_000
DEPTH = 100
SECONDS = 0.7

CACHE_ASIDE = "Cache-aside with eviction"
RECORD_CACHE = "Cache-aside of cities as JSON strings"
ZIPF_MIX = "Zipf GET and SET without eviction"


def run(session: Session) -> None:
    for cell, run_cell in (ZIPF_MIX, run_mix), (CACHE_ASIDE, run_cache_aside), (RECORD_CACHE, run_records):
        if session.wants(cell):
            with session.reporting_failure(f"cache: {cell}"):
                run_cell(session)


def run_mix(session: Session) -> None:
    def send_load(server: Server, seconds: float, *more) -> tuple[int, float]:
        report = generators.tsubame_bench(
            session, server, seconds,
            "--distribution", "zipf", "--keys", session.count(KEYS), "--tasks", 256,
            "--connections", 16, *more)
        return report["all"]["count"], report["seconds"]

    with running(session.products) as servers:
        for server in servers:
            send_load(server, SECONDS / 4, "--fill")
        session.alternate(ZIPF_MIX, servers, lambda server: generators.rates(
            [server], lambda: send_load(server, SECONDS)))


def run_records(session: Session) -> None:
    try:
        values = [json.dumps(city).encode() for city in records.cities()]
    except BenchError as error:
        return session.results.add_skipped(f"{RECORD_CACHE} ({error})")
    run_cache_aside(session, RECORD_CACHE, values, 4 * WARMUP_LOOKUPS)


def run_cache_aside(session: Session, cell=CACHE_ASIDE, values=(VALUE,),
                    warmup_lookups=WARMUP_LOOKUPS) -> None:
    keys = range(session.count(KEYS))
    weights = list(accumulate((rank + 1) ** -EXPONENT for rank in keys))

    def trace(seed: int, lookups: int) -> list[bytes]:
        ranks = random.Random(seed).choices(keys, cum_weights=weights, k=session.count(lookups))
        return [key_name(rank) for rank in ranks]

    def value_of(key: bytes) -> bytes:
        return values[crc32(key) % len(values)]

    # Every server gets the same traces in the same order.
    warmup = trace(0, warmup_lookups)
    seeds = {product.name: count(1) for product in session.products}

    def measure(server: Server) -> dict[str, float]:
        lookups, before = trace(next(seeds[server.name]), LOOKUPS), server.cpu_seconds()
        misses = replay(server.connection, lookups, value_of)
        return {"cpu_us": (server.cpu_seconds() - before) / len(lookups) * 1e6,
                "hit_percent": 100 * (1 - misses / len(lookups)),
                "resident_mb": server.resident_bytes() / 1e6}

    options = ("--maxmemory", f"{MAXMEMORY_MIB}mb", "--maxmemory-policy", "allkeys-lfu")
    with running([product.with_options(*options) for product in session.products]) as servers:
        for server in servers:
            replay(server.connection, warmup, value_of)
        session.alternate(cell, servers, measure)


def replay(connection: resp.Connection, lookups: list[bytes], value_of) -> int:
    """Reads each key and writes it after a miss. Returns the number of misses."""
    misses = 0
    for start in range(0, len(lookups), DEPTH):
        keys = lookups[start:start + DEPTH]
        connection.send(b"".join([resp.encode((b"GET", key)) for key in keys]))
        # An application loads a key once, even if a pipeline has missed it twice.
        missing = dict.fromkeys(key for key in keys if connection.read() is None)
        writes = ((b"SET", key, value_of(key)) for key in missing)
        resp.load([connection], map(resp.encode, writes))
        misses += len(missing)
    return misses


SUITE = Suite(
    "Cache",
    f"All workloads draw from {KEYS:,} keys with a Zipf exponent of {EXPONENT}. In the first, 256 "
    "tasks share 16 connections and mix `GET` and `SET` 9 to 1. In the second, one client reads "
    f"{DEPTH} keys at a time and writes {len(VALUE)} random bytes to each missing key. The third "
    "writes real records instead, which Tsubame compresses. A request is then "
    f"one lookup, and `maxmemory` is {MAXMEMORY_MIB} MiB. The policy is `allkeys-lfu`, because "
    "the peers' LRU clock counts whole seconds, which is too coarse for a short run.",
    run, uses_tsubame_bench=True)
