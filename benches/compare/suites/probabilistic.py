"""Measures Bloom filters. The peer is Redis with the Bloom module, which is not installed."""

import os
from pathlib import Path

from ..server import Product, running
from ..session import Session, Skipped
from ..workloads import KEY, Workload
from .closed_loop import run_cell
from .suite import Suite

CAPACITY = 10_000_000
DEPTH = 16

# Each KEY is a different random item. The lookups follow the additions, so some items are present.
WORKLOADS = [Workload(name, (DEPTH,), command) for name, command in [
    ("BF.MADD of 100 items", ("BF.MADD", "filter", *[KEY] * 100)),
    ("BF.MADD of 10 items", ("BF.MADD", "filter", *[KEY] * 10)),
    ("BF.ADD", ("BF.ADD", "filter", KEY)),
    ("BF.MEXISTS of 100 items", ("BF.MEXISTS", "filter", *[KEY] * 100)),
    ("BF.MEXISTS of 10 items", ("BF.MEXISTS", "filter", *[KEY] * 10)),
    ("BF.EXISTS", ("BF.EXISTS", "filter", KEY)),
]]


def run(session: Session) -> None:
    if not session.redis_benchmark:
        raise Skipped("redis-benchmark not found")
    products, capacity = [session.tsubame], session.count(CAPACITY)
    if not session.no_peers:
        if not (peer := os.environ.get("TSUBAME_REDIS_STACK")):
            raise Skipped("TSUBAME_REDIS_STACK is not set")
        products.append(Product("Redis Stack", Path(peer)))
    with running(products) as servers:
        for server in servers:
            server.connection.call("BF.RESERVE", "filter", "0.01", str(capacity))
        for workload in WORKLOADS:
            if session.wants(cell := f"{workload.name}, depth {DEPTH}"):
                with session.reporting_failure(f"probabilistic: {cell}"):
                    run_cell(session, cell, servers, workload, DEPTH, capacity)


SUITE = Suite(
    "Bloom filters",
    f"One filter for {CAPACITY:,} items with an error rate of 1%. Items are drawn uniformly from "
    "as many different ones.",
    run)
