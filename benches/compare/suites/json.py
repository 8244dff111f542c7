"""Measures JSON documents. The peer is Redis with the JSON module, which is not installed."""

import json
import os
from pathlib import Path

from .. import resp
from ..server import Product, connections, running
from ..session import Session, Skipped
from ..workloads import KEY, Workload, key_name
from .closed_loop import run_cell
from .memory import measure_growth
from .suite import Suite

KEYS = 100_000
DEPTH = 16
ORDER = json.dumps({
    "id": 1234567, "status": "shipped", "paid": True, "created": "2026-03-14T09:26:53Z",
    "customer": {"id": 4711, "name": "Ann Example", "email": "ann@example.com"},
    "address": {"street": "12 Station Road", "city": "Springfield", "zip": "12345"},
    "items": [{"sku": f"SKU-{n:06}", "name": f"Product number {n} (blue)", "quantity": n + 1,
               "price": 10.25 + n} for n in range(10)],
    "total": 892.5,
}, separators=(",", ":"))

WORKLOADS = [Workload(name, (DEPTH,), command) for name, command in [
    ("JSON.GET of a document", ("JSON.GET", KEY, "$")),
    ("JSON.GET of a field", ("JSON.GET", KEY, "$.items[5].price")),
    ("JSON.GET with a filter", ("JSON.GET", KEY, "$.items[?(@.quantity>8)].sku")),
    ("JSON.SET of a document", ("JSON.SET", KEY, "$", ORDER)),
    ("JSON.SET of a field", ("JSON.SET", KEY, "$.items[5].price", "9.75")),
    ("JSON.NUMINCRBY", ("JSON.NUMINCRBY", KEY, "$.total", "1")),
]]


def order(number: int) -> bytes:
    """Returns an order with its own SKUs. Redis Stack would store equal strings only once."""
    return ORDER.replace("SKU-00000", f"{number:08}-").encode()


def run(session: Session) -> None:
    if not session.redis_benchmark:
        raise Skipped("redis-benchmark not found")
    products, keys = [session.tsubame], session.count(KEYS)
    if not session.no_peers:
        if not (peer := os.environ.get("TSUBAME_REDIS_STACK")):
            raise Skipped("TSUBAME_REDIS_STACK is not set")
        products.append(Product("Redis Stack", Path(peer)))
    command = ("JSON.SET", key_name, "$", order)
    if session.wants(cell := "Memory per document"):
        measure_growth(session, products, cell, keys, resp.encode_series(command, keys))
    with running(products) as servers:
        resp.load(connections(servers), resp.encode_series(command, keys))
        for workload in WORKLOADS:
            if session.wants(cell := f"{workload.name}, depth {DEPTH}"):
                with session.reporting_failure(f"json: {cell}"):
                    run_cell(session, cell, servers, workload, DEPTH, keys)


SUITE = Suite(
    "JSON",
    f"{KEYS:,} orders with ten items and {len(ORDER):,} bytes of JSON each. They differ only in "
    "their SKUs. Memory is the growth of resident memory.",
    run)
