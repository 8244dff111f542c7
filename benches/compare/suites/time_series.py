"""Measures time series. The peer is Redis Stack, which the script cannot install."""

import os
import random
import time
from pathlib import Path

from .. import generators, resp
from ..server import Product, Server, connections, running
from ..session import Session, Skipped
from ..workloads import MILLION, key_name
from .memory import measure_growth
from .suite import Suite

SERIES, BATCH, QUERIES = 100, 100, 20
START_MS, STEP_MS = 1_700_000_000_000, 10_000
SMALL, GAUGES, MADD = "Series of one sample", "Sample of a decimal gauge", "TS.MADD, per sample"
# The aggregator and the number of samples in a bucket.
AGGREGATIONS = [("avg", 360), ("max", 8640), ("std.p", 360)]


def gauge_commands(keys: list[str], count: int, start: int = 0):
    """Yields TS.MADD commands that append `count` steps of a random walk to each series."""
    rng, values, args = random.Random(start), dict.fromkeys(keys, 20.0), []
    for step in range(start, start + count):
        for key in keys:
            values[key] += rng.gauss(0, 0.1)
            args += key, START_MS + step * STEP_MS, f"{values[key]:.2f}"
            if len(args) == 3 * BATCH:
                yield "TS.MADD", *args
                args = []
    if args:
        yield "TS.MADD", *args


def measure_memory(session: Session, products: list[Product], cell: str, items: int, commands):
    measure_growth(session, products, cell, items, map(resp.encode, commands))


def measure_rate(server: Server, encoded: list, requests: int) -> dict[str, float]:
    def send_load() -> tuple[int, float]:
        start = time.monotonic()
        resp.load([server.connection], encoded)
        return requests, time.monotonic() - start

    return generators.rates([server], send_load)


def run(session: Session) -> None:
    products = [session.tsubame]
    if not session.no_peers:
        if not (peer := os.environ.get("TSUBAME_REDIS_STACK")):
            raise Skipped("TSUBAME_REDIS_STACK is not set")
        products.append(Product("Redis Stack", Path(peer)))
    keys = [f"gauge:{n}" for n in range(SERIES)]
    create = [("TS.CREATE", key) for key in keys]
    if session.wants(SMALL):
        count = session.count(50_000)
        commands = (("TS.ADD", key_name(n), START_MS, 1) for n in range(count))
        measure_memory(session, products, SMALL, count, commands)
    if session.wants(GAUGES):
        count = session.count(50_000)
        commands = [*create, *gauge_commands(keys, count)]
        measure_memory(session, products, GAUGES, SERIES * count, commands)
    with running(products) as servers:
        if session.wants(MADD):
            count = session.count(10_240)
            encoded = list(map(resp.encode, [("FLUSHALL",), *create, *gauge_commands(keys, count)]))
            session.alternate(MADD, servers, lambda s: measure_rate(s, encoded, SERIES * count))
        commands = [("TS.CREATE", "long"), *gauge_commands(["long"], session.count(MILLION))]
        resp.load(connections(servers), map(resp.encode, commands))
        for aggregator, samples in AGGREGATIONS:
            if session.wants(cell := f"TS.RANGE, {aggregator} of each {samples:,} samples"):
                query = "TS.RANGE", "long", "-", "+", "AGGREGATION", aggregator, samples * STEP_MS
                session.alternate(cell, servers, lambda s: measure_queries(s, query))


def measure_queries(server: Server, query: tuple) -> dict[str, float]:
    def send_load() -> tuple[int, float]:
        start = time.monotonic()
        for _ in range(QUERIES):
            server.connection.call(*query)
        return QUERIES, time.monotonic() - start

    return generators.rates([server], send_load)


SUITE = Suite(
    "Time series",
    "A gauge is a random walk with two decimals, sampled every 10 seconds. One connection sends "
    f"TS.MADD with {BATCH} samples for {SERIES} series, so compare CPU time instead of throughput. "
    "The range queries aggregate one million samples. Memory is the growth of resident memory.",
    run)
