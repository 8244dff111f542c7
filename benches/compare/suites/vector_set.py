"""Measures vector sets beside Redis 8.

TSUBAME_BENCH_VECTORS may name a file of real embeddings, as rows of 384 little-endian floats.
"""

import os
import random
import time
from array import array
from pathlib import Path

from .. import generators, resp
from ..server import Server, running
from ..session import Session
from .memory import SETTLE_SECONDS
from .suite import Suite

ELEMENTS = 10_000
QUERIES = 200
DIMENSIONS = 384
TOPICS = 300
REPETITIONS = 10
QUANTIZATIONS = ("Q8", "NOQUANT", "BIN")
EFS = (20, 100)


def make_vectors(count: int) -> list[bytes]:
    """Returns embeddings from the file, or else noisy mixtures of three topics."""
    if path := os.environ.get("TSUBAME_BENCH_VECTORS"):
        data, size = Path(path).read_bytes(), 4 * DIMENSIONS
        return [data[at:at + size] for at in range(0, len(data), size)][:count]
    rng = random.Random(1)
    topics = [[rng.gauss(0, 1) for _ in range(DIMENSIONS)] for _ in range(TOPICS)]
    return [array("f", (a + b / 2 + c / 3 + rng.random() - 0.5
                        for a, b, c in zip(*rng.sample(topics, 3)))).tobytes()
            for _ in range(count)]


def send(server: Server, requests: list[bytes]) -> dict[str, float]:
    """Measures one pipeline."""
    def send_load() -> tuple[int, float]:
        start = time.perf_counter()
        resp.load([server.connection], requests)
        return len(requests), time.perf_counter() - start

    return generators.rates([server], send_load)


def search(server: Server, queries: list[bytes], ef: int) -> dict[str, float]:
    def scores(query: bytes, *options) -> list[float]:
        reply = server.connection.call("VSIM", "v", "FP32", query, "WITHSCORES", *options)
        return [float(score) for score in reply[1::2]]

    pairs = [(scores(query, "EF", ef), scores(query, "TRUTH")) for query in queries]
    hits = sum(score >= exact[-1] for found, exact in pairs for score in found)
    requests = [resp.encode(["VSIM", "v", "FP32", query, "EF", ef, "NOTHREAD"]) for query in queries]
    recall = 100 * hits / sum(len(exact) for _, exact in pairs)
    return send(server, requests * REPETITIONS) | {"recall_percent": recall}


def run(session: Session) -> None:
    query_count = session.count(QUERIES)
    vectors = make_vectors(query_count + session.count(ELEMENTS))
    queries, vectors = vectors[:query_count], vectors[query_count:]
    products = [session.tsubame, *(peer for peer in session.peers if "Redis" in peer.name)]
    for kind in QUANTIZATIONS:
        add_cell, search_cells = f"VADD, {kind}", {f"VSIM, {kind}, EF {ef}": ef for ef in EFS}
        if not any(map(session.wants, [add_cell, *search_cells])):
            continue
        requests = [resp.encode(["VADD", "v", "FP32", vector, name, kind])
                    for name, vector in enumerate(vectors)]
        with session.reporting_failure(f"vector-set: {kind}"), running(products) as servers:
            time.sleep(session.seconds(SETTLE_SECONDS))
            empty = {server.name: server.resident_bytes() for server in servers}
            samples = {server.name: [send(server, requests)] for server in servers}
            time.sleep(session.seconds(SETTLE_SECONDS))
            for server in servers:
                growth = server.resident_bytes() - empty[server.name]
                samples[server.name][0]["item_bytes"] = growth / len(vectors)
            session.record(add_cell, samples)
            for cell, ef in search_cells.items():
                if session.wants(cell):
                    session.alternate(cell, servers, lambda server: search(server, queries, ef))


SUITE = Suite(
    "Vector sets",
    f"One set of {ELEMENTS:,} vectors with {DIMENSIONS} dimensions, over one pipelined connection. "
    "The published run used real sentence embeddings (`TSUBAME_BENCH_VECTORS`). "
    "Searches use `NOTHREAD`, which is the cheapest form in Redis. Recall is relative to an exact "
    "search with the same quantization. Memory is the growth of resident memory.",
    run)
