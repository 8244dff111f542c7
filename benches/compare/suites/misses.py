"""Measures the miss ratio of a full cache under LRU and LFU, for generated workloads and traces."""

import json
import lzma
import random
import time
from functools import partial
from pathlib import Path
from zlib import crc32

from .. import BenchError, records
from ..server import running
from ..session import Session, Skipped
from ..workloads import key_name
from .cache import replay
from .suite import Suite

LOOKUPS = 600_000
MAXMEMORY_MIB = 12
# An LRU clock counts seconds, so a faster replay would make LRU look like random eviction.
LOOKUPS_PER_SECOND = 25_000
TURN_LOOKUPS = 5000


def skewed(rng: random.Random, keys: int) -> int:
    """Draws one of `keys` ranks from a Zipf distribution with an exponent of 0.9."""
    return int(rng.uniform(1, keys ** 0.1) ** 10)


def read_once_later(rng: random.Random, index: int, count: int) -> int:
    if index % 2:
        return skewed(rng, count // 100)
    return 2 * count + index // 4 - (count // 100 if index % 4 else 0)


# Each returns the key for lookup `index` of `count`.
WORKLOADS = {
    "Zipf": lambda rng, index, count: skewed(rng, count),
    "Zipf with scans": lambda rng, index, count:
        count + index if 20 * index // count % 4 == 2 else skewed(rng, count // 8),
    "Zipf with keys that are used once": lambda rng, index, count:
        count + index if index % 4 == 0 else skewed(rng, count // 8),
    "Changing popularity": lambda rng, index, count:
        5 * index // count * count + skewed(rng, count // 16),
    "Keys that are read once, later": read_once_later,
}


def generate(workload, count: int) -> tuple[list[bytes], dict[bytes, int]]:
    rng = random.Random(0)
    return [key_name(workload(rng, index, count)) for index in range(count)], {}


def read_trace(path: Path) -> tuple[list[bytes], dict[bytes, int]]:
    """Returns the keys of a trace, and the sizes of their values as far as it has them.

    Each line is `KEY [SIZE]`, or `+[SIZE]` for a new key, which later lines name by its number from 0.
    """
    keys, sizes, new_keys = [], {}, 0
    try:
        with (lzma.open if path.suffix == ".xz" else open)(path, "rb") as lines:
            for line in filter(bytes.strip, lines):
                if line.startswith(b"+"):
                    line, new_keys = b"%d %b" % (new_keys, line[1:]), new_keys + 1
                key, *size = line.split()
                if size:
                    sizes.setdefault(key, int(b" ".join(size)))
                keys.append(key)
    except (ValueError, EOFError, lzma.LZMAError) as error:
        raise BenchError(f"{path}, request {len(keys) + 1}: {error}") from None
    if not keys:
        raise BenchError(f"{path} has no requests")
    return keys, sizes


def run(session: Session) -> None:
    try:
        cities = [json.dumps(city).encode() for city in records.cities()]
    except BenchError as error:
        raise Skipped(error) from None
    rng = random.Random(0)
    kinds = {"random bytes": [rng.randbytes(len(city)) for city in cities], "JSON": cities}
    sources = {path.name: partial(read_trace, path) for path in session.traces} or {
        name: partial(generate, workload, session.count(LOOKUPS))
        for name, workload in WORKLOADS.items()}
    for name, source in sources.items():
        for kind, values in kinds.items():
            if session.wants(cell := f"{name}, {kind}"):
                with session.reporting_failure(f"misses: {cell}"):
                    run_cell(session, cell, *source(), values)


def run_cell(session: Session, cell: str, keys: list[bytes], sizes: dict, values: list) -> None:
    def value_of(key: bytes) -> bytes:
        index = crc32(key)
        value = values[index % len(values)]
        while len(value) < sizes.get(key, 0):
            value += values[(index := index + 1) % len(values)]
        return value[:sizes.get(key)]

    def replay_in_turns(lookups: list[bytes]) -> list[int]:
        misses = [0] * len(servers)
        for start in range(0, len(lookups), TURN_LOOKUPS):
            turn = lookups[start:start + TURN_LOOKUPS]
            end = time.monotonic() + len(turn) / LOOKUPS_PER_SECOND
            for index, server in enumerate(servers):
                misses[index] += replay(server.connection, turn, value_of)
            time.sleep(max(0, end - time.monotonic()))
        return misses

    policies = "lru", "lfu"
    options = "--maxmemory", f"{MAXMEMORY_MIB}mb", "--maxmemory-policy"
    warmup, counted = keys[:len(keys) // 3], keys[len(keys) // 3:]
    samples = {policy: {product.name: [] for product in session.products} for policy in policies}
    pairs = [(policy, product) for policy in policies for product in session.products]
    for _ in range(session.memory_rounds):
        products = [product.with_options(*options, f"allkeys-{policy}") for policy, product in pairs]
        with running(products) as servers:
            replay_in_turns(warmup)
            for (policy, product), misses in zip(pairs, replay_in_turns(counted)):
                samples[policy][product.name].append({"miss_percent": 100 * misses / len(counted)})
    for policy in policies:
        session.record(f"{cell}, {policy.upper()}", samples[policy])


SUITE = Suite(
    "Miss ratios",
    f"One client looks up {LOOKUPS:,} keys, at most {LOOKUPS_PER_SECOND:,} a second, and writes each "
    "missing key. The first third is not counted. The values are cities as JSON, or random bytes of "
    f"the same lengths. `maxmemory` is {MAXMEMORY_MIB} MiB, with `allkeys-lru` or `allkeys-lfu`.",
    run)
