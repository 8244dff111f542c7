"""The suites that measure throughput and CPU time with `redis-benchmark`."""

from dataclasses import replace
from statistics import mean

from .. import generators, resp, workloads
from ..machine import CPUS
from ..server import Product, Server, connections, running
from ..session import Session, Skipped
from ..workloads import Workload, key_name
from .suite import Suite

SECONDS = 0.5
UNIFORM = [replace(workload, depths=(1, 16)) for workload in (workloads.GET, workloads.SET)]


def run_workloads(session: Session, products: list[Product], selection: list[Workload]) -> None:
    if not session.redis_benchmark:
        raise Skipped("redis-benchmark not found")
    with running(products) as servers:
        loaded = None
        for workload in selection:
            for depth in workload.depths:
                cell = f"{workload.name}, depth {depth}"
                if not session.wants(cell):
                    continue
                with session.reporting_failure(f"{session.suite}: {cell}"):
                    keys = session.count(workload.keys)
                    # Cells that only read or overwrite the same strings share them.
                    if not workload.value_bytes or loaded != (keys, workload.value_bytes):
                        loaded = None
                        load_data(servers, workload, keys)
                        loaded = (keys, workload.value_bytes)
                    run_cell(session, cell, servers, workload, depth, keys)


def load_data(servers: list[Server], workload: Workload, keys: int) -> None:
    for connection in connections(servers):
        connection.call("FLUSHALL", "SYNC")
        if workload.setup:
            connection.call(*workload.setup)
    if value := b"x" * workload.value_bytes:
        resp.load(connections(servers), resp.encode_series(("SET", key_name, value), keys))


def run_cell(session: Session, cell: str, servers: list[Server], workload: Workload, depth: int,
             keys: int) -> None:
    command = workload.command
    if workload.script:
        digests = [server.connection.call("SCRIPT", "LOAD", workload.script) for server in servers]
        command = ("EVALSHA", digests[0].decode(), *command)

    def measure(server: Server, requests: int) -> dict[str, float]:
        sample = generators.rates([server], lambda: (requests, generators.redis_benchmark(
            session.redis_benchmark, server, command, requests=requests, depth=depth, keys=keys)))
        if workload.flushes:
            server.connection.call("FLUSHALL", "SYNC")
        return sample

    # Two short runs warm up the servers and find the request count. All servers get the same
    # count, so that their data sets grow alike.
    in_flight = generators.CONNECTIONS * depth
    requests = in_flight * 4
    for seconds in session.seconds(SECONDS) / 4, session.seconds(SECONDS):
        request_seconds = mean(1 / measure(server, requests)["throughput"] for server in servers)
        requests = in_flight * max(1, round(seconds / request_seconds / in_flight))
    session.alternate(cell, servers, lambda server: measure(server, requests))


def run_threads(session: Session) -> None:
    limit = max(4, CPUS)
    counts = [2**n for n in range(limit.bit_length())]
    products = [session.tsubame.with_options("--threads", count, name=f"threads {count}")
                for count in counts]
    run_workloads(session, products, UNIFORM + workloads.APPLICATIONS)


def run_io_threads(session: Session) -> None:
    count = max(2, min(8, CPUS // 2))
    peers = [peer.with_options("--io-threads", count, name=f"{peer.name}, io-threads {count}")
             for peer in session.peers]
    run_workloads(session, [session.tsubame, *peers], [*UNIFORM, workloads.QUEUE])


COMMANDS = Suite(
    "Commands",
    "Single commands on uniformly random keys. `GET` and `SET` use one million existing "
    "keys with 32-byte values. `ZADD` uses one sorted set. "
    "`HSET`, `LPUSH` and `SADD` start each round without keys.",
    lambda session: run_workloads(session, session.products, workloads.COMMANDS))

APPLICATIONS = Suite(
    "Default threads: hot keys and scripts",
    "Workloads that resemble those of applications. Many of them contend for a few keys. The "
    "scripts are in [workloads.py](../benches/compare/workloads.py). The lock release script finds "
    "no lock.",
    lambda session: run_workloads(session, session.products, workloads.APPLICATIONS))

THREADS = Suite(
    "Thread scaling",
    "Tsubame alone, with different values of `threads`. The ratios are relative to one thread. "
    "The load generator shares the CPUs with the server, so the highest counts have more threads "
    "than free CPUs.",
    run_threads, is_sweep=True)

IO_THREADS = Suite(
    "Peers with I/O threads",
    "The peers run with `io-threads`, and Tsubame with its default settings. I/O threads are "
    "intended for machines with spare CPUs. With fewer than four CPUs they can slow a peer down.",
    run_io_threads)
