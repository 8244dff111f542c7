"""Measures saving, loading, full synchronization and resharding."""

import functools
import itertools
import random
import time
from contextlib import ExitStack

from .. import BenchError, generators, resp, tools
from ..server import Server, connections, running, wait_until
from ..session import ROUNDS_MIN, Session
from ..workloads import key_name
from .cluster import PRIMARIES, Cluster, start_cluster
from .memory import FIELDS, MEMBERS
from .suite import Suite

STRINGS = 300_000
VALUE_BYTES = 100
COLLECTIONS = 15_000
WRITES_PER_SAMPLE = 5_000
RESHARD_SLOTS = 100

SAVE, LOAD, BGSAVE, SYNC, RESHARD = CELLS = [
    "SAVE", "Loading an RDB file", "BGSAVE under writes", "Full synchronization",
    "Resharding with redis-cli"]


def run(session: Session) -> None:
    if session.wants(RESHARD):
        with session.reporting_failure(f"operations: {RESHARD}"):
            run_reshard(session)
    strings = session.count(STRINGS)
    measures = {SAVE: save, LOAD: load, BGSAVE: lambda server: save_under_writes(server, strings),
                SYNC: synchronize}
    if not (cells := list(filter(session.wants, measures))):
        return
    products = [it.with_options("--repl-diskless-sync-delay", 0) for it in session.products]
    with running(products) as servers:
        fill(servers, strings, session.count(COLLECTIONS))
        for cell in cells:
            with session.reporting_failure(f"operations: {cell}"):
                session.alternate(cell, servers, measures[cell], ROUNDS_MIN)


def fill(servers: list[Server], strings: int, collections: int) -> None:
    for server in servers:
        wait_until_loaded(server)
    resp.load(connections(servers), itertools.chain(
        resp.encode_series(("SET", key_name, random_value), strings),
        resp.encode_series(("HSET", lambda n: b"hash:%d" % n, *FIELDS), collections),
        resp.encode_series(("ZADD", lambda n: b"zset:%d" % n, *MEMBERS), collections)))
    for server in servers:
        save(server)


def save(server: Server) -> dict[str, float]:
    started = time.monotonic()
    server.connection.call("SAVE")
    return {"seconds": time.monotonic() - started}


def load(server: Server) -> dict[str, float]:
    keys = server.connection.call("DBSIZE")
    server.end_process()
    started = time.monotonic()
    server.restart(server.product)
    wait_until_loaded(server)
    check_keys(server, keys)
    return {"seconds": time.monotonic() - started}


def save_under_writes(server: Server, strings: int) -> dict[str, float]:
    def write() -> None:
        resp.load([server.connection], itertools.islice(writes, WRITES_PER_SAMPLE))

    writes = itertools.cycle(overwrites(strings))
    # Memory that the allocator has kept from an earlier save would hide the growth.
    load(server)
    write()
    before = peak = server.anonymous_bytes()
    server.connection.call("BGSAVE")
    while (state := server.connection.info("INFO", "persistence"))["rdb_bgsave_in_progress"] == "1":
        write()
        peak = max(peak, server.anonymous_bytes())
    if state["rdb_last_bgsave_status"] != "ok":
        raise BenchError(f"BGSAVE failed on {server.name}")
    return {"save_percent": 100 * peak / before}


def synchronize(server: Server) -> dict[str, float]:
    def is_synchronized() -> bool:
        return replica.connection.info("INFO", "replication")["master_link_status"] == "up"

    with running([server.product]) as [replica]:
        wait_until_loaded(replica)
        started = time.monotonic()
        replica.connection.call("REPLICAOF", "127.0.0.1", server.port)
        wait_until(is_synchronized, f"the replica of {server.name}")
        check_keys(replica, server.connection.call("DBSIZE"))
        return {"seconds": time.monotonic() - started}


def run_reshard(session: Session) -> None:
    cli = session.redis_benchmark and session.redis_benchmark.with_name("redis-cli")
    if not cli or not cli.exists():
        return session.results.add_skipped(f"{RESHARD} (redis-cli not found)")

    def measure(cluster: Cluster) -> dict[str, float]:
        source, target = (node.connection.call("CLUSTER", "MYID").decode()
                          for node in cluster.nodes[:2])
        started = time.monotonic()
        tools.run(cli, "--cluster", "reshard", f"127.0.0.1:{cluster.nodes[0].port}",
                  "--cluster-from", source, "--cluster-to", target, "--cluster-yes",
                  "--cluster-slots", session.count(RESHARD_SLOTS), timeout=60)
        return {"seconds": time.monotonic() - started}

    with ExitStack() as stack:
        clusters = [start_cluster(stack, product) for product in session.products]
        for cluster in clusters:
            wait_until(cluster.is_ready, f"the {cluster.name} cluster to form")
            generators.run_tsubame_bench(session, cluster.nodes[0], "--mode", "cluster", "--fill",
                                         "--keys", session.count(STRINGS), "--requests", 1000)
        session.alternate(RESHARD, clusters, measure, ROUNDS_MIN)


@functools.cache
def overwrites(strings: int) -> list[bytes]:
    order = random.Random(1).sample(range(strings), strings)
    return list(resp.encode_series(("SET", lambda n: key_name(order[n]), random_value), strings))


def random_value(_) -> bytes:
    return random.randbytes(VALUE_BYTES)


def wait_until_loaded(server: Server) -> None:
    wait_until(lambda: server.connection.info("INFO", "persistence")["loading"] == "0",
               f"{server.name} to load its data")


def check_keys(server: Server, expected: int) -> None:
    if (keys := server.connection.call("DBSIZE")) != expected:
        raise BenchError(f"{server.name} has {keys} keys instead of {expected}")


SUITE = Suite(
    "Operations",
    f"The data set has {STRINGS:,} strings of {VALUE_BYTES} random bytes, and {COLLECTIONS:,} "
    "hashes and as many sorted sets with 10 elements each. Loading includes the start of the "
    "process. Full synchronization uses a new replica and `repl-diskless-sync-delay 0`. During "
    "`BGSAVE`, one client overwrites the strings in random order, in pipelines. Memory is then the "
    "sum of `Pss_Anon` over the server and its child process, which counts a shared page once. "
    "100% means that the save needs no additional memory. `redis-cli --cluster reshard` moves "
    f"{RESHARD_SLOTS} slots in a cluster with {PRIMARIES} primaries and {STRINGS:,} keys. "
    "In Tsubame, each `CLUSTER SETSLOT` waits until `nodes.conf` is on disk. The suite `breadth` "
    "has the CPU cost of the AOF, replication and TLS.",
    run, uses_tsubame_bench=True)
