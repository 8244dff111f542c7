"""Measures tail latency in an open loop, with `tsubame-bench`."""

import hashlib

from .. import generators, workloads
from ..server import Server, running
from ..session import Session
from .suite import Suite

SECONDS = 2
KEYS = 100_000
CONNECTIONS = 16

# The name, the requests per second and the options of the load generator.
CELLS = [
    ("GET and SET, uniform", 10_000, ()),
    ("GET and SET, Zipf", 20_000, ("--distribution", "zipf")),
    ("Job queue script", 5_000, ("--command", "EVALSHA DIGEST " + " ".join(
        f"'{arg}'" for arg in workloads.JOB_QUEUE_ARGS))),
    ("SET while keys expire", 20_000, ("--command", "SET e:{0..9999999} {value} PX 500")),
    ("SET while keys are evicted", 20_000, ("--command", "SET n:{0..9999999} {value}")),
    ("SET while values are compressed", 10_000,
     ("--command", f"SET r:{{0..9999999}} '{workloads.JOB}{{0..9999999}}'")),
]


def run(session: Session) -> None:
    for name, rate, options in CELLS:
        cell = f"{name}, {rate:,}/s"
        if session.wants(cell):
            with session.reporting_failure(f"latency: {cell}"):
                run_cell(session, cell, rate, options)


def run_cell(session: Session, cell: str, rate: int, options: tuple) -> None:
    digest = hashlib.sha1(workloads.JOB_QUEUE.encode()).hexdigest()
    options = [option.replace("DIGEST", digest) for option in options]

    def send_load(server: Server, seconds: float, *more) -> dict:
        return generators.tsubame_bench(
            session, server, seconds, "--rate", rate,
            "--arrivals", "poisson", "--keys", session.count(KEYS), "--connections", CONNECTIONS,
            *options, *more, warmup="100ms")  # The client connects during the warm-up.

    def measure(server: Server) -> dict[str, float]:
        report = send_load(server, SECONDS)
        latency = report["all"]["ms"]
        return {"p99_ms": latency["p99"], "p999_ms": latency["p99.9"],
                "send_delay_ms": report["sent_late_ms"]["p99"]}

    with running(session.products) as servers:
        for server in servers:
            server.connection.call("SCRIPT", "LOAD", workloads.JOB_QUEUE)
            send_load(server, SECONDS / 10, "--fill")
            if "evicted" in cell:
                used = server.connection.info("INFO", "memory")["used_memory"]
                server.connection.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru",
                                       "maxmemory", int(used) + (1 << 20))
        session.alternate(cell, servers, measure)


SUITE = Suite(
    "Latency",
    "[`tsubame-bench`](../client/bench) sends requests at a fixed average rate with Poisson "
    f"arrivals, over {CONNECTIONS} connections, for {SECONDS} s per round. Latency is measured "
    "from the scheduled send time, which avoids coordinated omission. It therefore includes the "
    "delay of the load generator, which is shown separately. `GET` and `SET` are mixed 9 to 1. "
    "A round has only 10 to 40 requests above its p99.9, so that figure is a rough estimate. "
    "Requests that have no reply when a round ends are not counted.",
    run, uses_tsubame_bench=True)
