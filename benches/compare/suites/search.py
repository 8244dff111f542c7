"""Measures search. The peer is Redis Stack, which the script cannot install.

TSUBAME_BENCH_VECTORS may name a file of real embeddings; see the suite `vector-set`.
"""

import os
import time
from itertools import cycle, islice
from pathlib import Path

from .. import BenchError, generators, records, resp
from ..server import Product, Server, running, wait_until
from ..session import Session, Skipped
from .suite import Suite
from .vector_set import DIMENSIONS, make_vectors, send

DOCUMENTS = 100_000
VECTORS = 100_000
QUERIES = 100
BUILD_SECONDS = 900
RECALL_PERCENT = 95
EFS = (10, 15, 20, 30, 40, 60, 80, 120, 200, 400)

TEXT_WRITES = "HSET with a text index"
VECTOR_WRITES = "HSET with an HNSW index"
UPDATES = "HINCRBY of an unindexed field beside a vector"
RESTART = "Restart, until a query is answered"
BM25 = ("SCORER", "BM25STD")
TEXT_QUERIES = {
    "A rare word": (200, "FT.SEARCH", "glacier", *BM25),
    "A frequent word": (50, "FT.SEARCH", "resource", *BM25),
    "Two frequent words": (50, "FT.SEARCH", "resource name", *BM25),
    "Search for a phrase": (50, "FT.SEARCH", '"security group"', *BM25),
    "A tag": (100, "FT.SEARCH", "@service:{ec2}"),
    "A range, sorted": (50, "FT.SEARCH", "@length:[100 200]", "SORTBY", "length"),
    "GROUPBY a tag": (3, "FT.AGGREGATE", "*", "GROUPBY", 1, "@service", "REDUCE", "AVG", 1, "@length"),
}
FILTERS = {"KNN": "*", "KNN in 1%": "@bucket:[0 9]", "KNN in 0.1%": "@bucket:[0 0]"}


def text_of(value) -> str:
    return value.decode() if isinstance(value, bytes) else str(value)


def is_built(server: Server) -> bool:
    info = server.connection.call("FT.INFO", "i")
    info = dict(zip(map(text_of, info[::2]), info[1::2]))
    return text_of(info["indexing"]) == text_of(info.get("unlinked_vectors", 0)) == "0"


def used_memory(server: Server) -> int:
    return int(server.connection.info("INFO", "memory")["used_memory"])


def build(server: Server, schema: str, requests: list[bytes]) -> dict[str, float]:
    """Measures the writes with their background work, and the memory that the index adds."""
    def send_load() -> tuple[int, float]:
        start = time.perf_counter()
        resp.load([server.connection], requests)
        wait_until(lambda: is_built(server) or time.sleep(0.2), "the index", BUILD_SECONDS)
        return len(requests), time.perf_counter() - start

    resp.load([server.connection], requests)
    plain = used_memory(server)
    server.connection.call("FLUSHALL", "SYNC")
    server.connection.call("FT.CREATE", "i", "SCHEMA", *schema.split())
    rates = generators.rates([server], send_load)
    return rates | {"item_bytes": (used_memory(server) - plain) / len(requests)}


def run_text(session: Session, servers: list[Server]) -> None:
    texts = islice(cycle(records.api_descriptions()), session.count(DOCUMENTS))
    requests = [resp.encode(("HSET", f"doc:{n}", "text", text, "service", service, "length", len(text)))
                for n, (service, text) in enumerate(texts)]
    schema = "text TEXT service TAG SORTABLE length NUMERIC SORTABLE"
    session.record(TEXT_WRITES, {server.name: [build(server, schema, requests)] for server in servers})
    for cell, (count, command, *args) in TEXT_QUERIES.items():
        if session.wants(cell):
            queries = [resp.encode((command, "i", *args, "TIMEOUT", 0))] * count
            session.alternate(cell, servers, lambda server: send(server, queries))


def knn(vector: bytes, condition: str, option: str = "") -> tuple:
    query = f"({condition})=>[KNN 10 @v $v {option} AS d]"
    return "FT.SEARCH", "i", query, "RETURN", 1, "d", "PARAMS", 2, "v", vector, "DIALECT", 2


def tune(server: Server, queries: list[bytes], condition: str) -> tuple[list[bytes], float]:
    """Returns the requests with the least EF_RUNTIME that reaches the recall, and that recall."""
    def distances(*request) -> list[float]:
        return [float(fields[1]) for fields in server.connection.call(*request)[2::2]]

    everything = condition.replace("*", "@bucket:[0 inf]")
    exact = [distances(*knn(query, everything, "HYBRID_POLICY ADHOC_BF"), "TIMEOUT", 0) for query in queries]
    for ef in EFS:
        requests = [knn(query, condition, f"EF_RUNTIME {ef}") for query in queries]
        hits = sum(distance <= max(truth) + 1e-6
                   for request, truth in zip(requests, exact) for distance in distances(*request))
        if (recall := 100 * hits / max(1, sum(map(len, exact)))) >= RECALL_PERCENT:
            break
    return list(map(resp.encode, requests)), recall


def restart(server: Server, product: Product, query: bytes) -> dict[str, float]:
    def answers() -> bool:
        try:
            return server.connection.call(*knn(query, "*"))[0] > 0
        except BenchError:
            return False

    server.connection.call("SAVE")
    server.end_process()
    start = time.perf_counter()
    server.start(product)
    wait_until(server.try_connect, "a connection", BUILD_SECONDS)
    wait_until(answers, "an answer", BUILD_SECONDS)
    seconds = time.perf_counter() - start
    wait_until(lambda: is_built(server), "the index", BUILD_SECONDS)
    return {"seconds": seconds, "cpu_seconds": server.cpu_seconds()}


def run_vectors(session: Session, servers: list[Server], products: list[Product]) -> None:
    count = session.count(QUERIES)
    vectors = make_vectors(count + session.count(VECTORS))
    queries = vectors[:count]
    requests = [resp.encode(("HSET", f"doc:{n}", "v", vector, "bucket", n % 1000))
                for n, vector in enumerate(vectors[count:])]
    schema = f"bucket NUMERIC v VECTOR HNSW 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC COSINE"
    session.record(VECTOR_WRITES, {server.name: [build(server, schema, requests)] for server in servers})
    for cell, condition in FILTERS.items():
        if session.wants(cell):
            tuned = {server.name: tune(server, queries, condition) for server in servers}
            session.alternate(cell, servers, lambda server: (
                send(server, tuned[server.name][0] * 3) | {"recall_percent": tuned[server.name][1]}))
    if session.wants(RESTART):
        pairs = zip(servers, products)
        session.record(RESTART, {it.name: [restart(it, product, queries[0])] for it, product in pairs})
    if session.wants(UPDATES):
        updates = [resp.encode(("HINCRBY", f"doc:{n}", "views", 1)) for n in range(5 * count)]
        updates.append(resp.encode(("FT.SEARCH", "i", "@bucket:[0 0]", "LIMIT", 0, 0)))
        session.alternate(UPDATES, servers, lambda server: send(server, updates))


def products_of(session: Session) -> list[Product]:
    products = [session.tsubame]
    if not session.no_peers:
        if not (peer := os.environ.get("TSUBAME_REDIS_STACK")):
            raise Skipped("TSUBAME_REDIS_STACK is not set")
        products.append(Product("Redis Stack", Path(peer)))
    return products


def run(session: Session) -> None:
    products = products_of(session)
    if any(map(session.wants, [TEXT_WRITES, *TEXT_QUERIES])):
        with session.reporting_failure("search: text"), running(products) as servers:
            run_text(session, servers)
    if any(map(session.wants, [VECTOR_WRITES, *FILTERS, UPDATES, RESTART])):
        with session.reporting_failure("search: vectors"), running(products) as servers:
            run_vectors(session, servers, products)


SUITE = Suite(
    "Search",
    f"The text index has {DOCUMENTS:,} descriptions from the AWS API reference, each with a tag and a "
    f"number. The other one has {VECTORS:,} vectors with {DIMENSIONS} dimensions; the published run "
    "used sentence embeddings of such descriptions. Writes include their background work, and memory "
    "is what the index adds to `used_memory`. Each KNN query has the least `EF_RUNTIME` that gives a "
    f"recall of {RECALL_PERCENT}%. One connection sends pipelines, so compare CPU time.",
    run)
