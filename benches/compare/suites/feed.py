"""Measures a change feed against applications that append to a stream themselves."""

import json
import re
from dataclasses import replace
from functools import partial
from pathlib import Path

from .. import NO_FEED, BenchError, generators, tools, workloads
from ..server import Product, Server, running, wait_until
from ..session import Session, Skipped
from . import closed_loop
from .suite import Suite

STREAM, GROUP = "changes", "bench"
MAXLEN = 100_000
KEYS = 100_000
RATE = 20_000
LATENCY_SECONDS = 2
LATENCY_CONNECTIONS = 16
DEPTH = 16
# The writes of a round, by pipeline depth.
WRITES = {1: 40_000, DEPTH: 160_000}
COUNTED_WRITES = 80_000

# feed.go replaces the placeholders. The value has 32 bytes, and the `id` is as long as a feed's.
VALUE = "serial=__serial____".ljust(32, "x")
SET = f"SET {workloads.KEY} {VALUE}"
ID = "__serial____".rjust(24, "f")
XADD = (f"XADD {STREAM} MAXLEN ~ {MAXLEN} * id {ID} time __unix_ms____ event set "
        f"key {workloads.KEY} type string value {VALUE}")
TRANSACTION = f"MULTI; {SET}; {XADD}; EXEC"
READ = f"XREADGROUP GROUP {GROUP} first COUNT 1000 BLOCK 30000 NOACK STREAMS {STREAM} >"

CAPTURED = {f"Captured SET, depth {depth}": depth for depth in WRITES}
UNCAPTURED = "SET without a feed, depth 1"
LATENCY = f"From a write to a blocked consumer, {RATE:,}/s"
UNMATCHED = replace(workloads.SET, name="SET that matches no feed", depths=(DEPTH,), keys=KEYS)
INSTRUCTIONS = f"Instructions of a {UNMATCHED.name}, depth {DEPTH}"


def run(session: Session) -> None:
    generator = generators.build_go("feed")
    products = [with_feed(session.tsubame, "key:*"), *session.peers]
    cells = {cell: partial(run_captured, depth=depth) for cell, depth in CAPTURED.items()}
    for cell, run_cell in {**cells, LATENCY: run_latency}.items():
        if session.wants(cell):
            with session.reporting_failure(f"feed: {cell}"), running(products) as servers:
                run_cell(session, cell, [Load(session, generator, it) for it in servers])
    if session.wants(UNCAPTURED):
        products = [session.tsubame, *session.peers]
        with session.reporting_failure(f"feed: {UNCAPTURED}"), running(products) as servers:
            loads = [Load(session, generator, it, has_feed=False) for it in servers]
            run_captured(session, UNCAPTURED, loads, depth=1)
    products = [with_feed(session.tsubame, "cart:*"), session.tsubame.with_options(name=NO_FEED)]
    if session.wants(f"{UNMATCHED.name}, depth {DEPTH}"):
        closed_loop.run_workloads(session, products, [UNMATCHED])
    if session.wants(INSTRUCTIONS):
        run_instructions(session, products)


def with_feed(product: Product, pattern: str) -> Product:
    return product.with_options("--change-feed", f"{STREAM} match={pattern} maxlen={MAXLEN}")


class Load:
    """Writes to one server, and checks that its stream gets one entry for each write."""

    def __init__(self, session: Session, generator: Path, server: Server, has_feed: bool = True):
        self.session, self.generator, self.server = session, generator, server
        self.name, self.is_peer = server.name, server.name != session.tsubame.name
        self.has_feed = has_feed and not self.is_peer
        self.written = 0
        # Create most keys and fill the stream, so that every measured write also trims it.
        self.send_pipelines(2 * MAXLEN, DEPTH)

    def send_pipelines(self, writes: int, depth: int) -> tuple[int, float]:
        writes = whole_pipelines(self.session.count(writes), depth)
        report = self.send(TRANSACTION if self.is_peer else SET, writes, "-depth", depth,
                           "-clients", generators.CONNECTIONS, "-threads", generators.GENERATORS)
        return writes, report["seconds"]

    def send(self, write: str, writes: int, *options) -> dict[str, float]:
        """Returns when the stream has all entries, so the CPU time includes their delivery."""
        report = json.loads(tools.run(
            self.generator, "-address", f"127.0.0.1:{self.server.port}", "-write", write,
            "-writes", writes, "-keys", self.session.count(KEYS), *options,
            timeout=generators.TIMEOUT_SECONDS))
        self.written += writes
        if self.has_feed:
            wait_until(lambda: self.feed_info()["pending"] == "0", "the delivery of the feed")
            if (dropped := self.feed_info()["dropped"]) != "0":
                raise BenchError(f"{self.name} dropped {dropped} changes")
        elif not self.is_peer:
            return report
        stream = self.server.connection.call("XINFO", "STREAM", STREAM)
        if (added := stream[stream.index(b"entries-added") + 1]) != self.written:
            raise BenchError(f"{self.name} appended {added} entries for {self.written} writes")
        return report

    def feed_info(self) -> dict[str, str]:
        line = self.server.connection.info("INFO", "feeds")["feed_0"]
        return dict(field.split("=", 1) for field in line.split(","))


def run_captured(session: Session, cell: str, loads: list[Load], depth: int) -> None:
    session.alternate(cell, loads, lambda load: generators.rates(
        [load.server], lambda: load.send_pipelines(WRITES[depth], depth)))


def run_latency(session: Session, cell: str, loads: list[Load]) -> None:
    def measure(load: Load) -> dict[str, float]:
        return load.send(SET if load.has_feed else XADD,
                         round(RATE * session.seconds(LATENCY_SECONDS)), "-rate", RATE,
                         "-clients", LATENCY_CONNECTIONS, "-read", READ)

    for load in loads:
        load.server.connection.call("XGROUP", "CREATE", STREAM, GROUP, "$")
    session.alternate(cell, loads, measure)


def run_instructions(session: Session, products: list[Product]) -> None:
    def measure(server: Server) -> dict[str, float]:
        # callgrind_control does not find a process that has changed its title.
        tools.run("vgdb", f"--pid={server.process.pid}", "zero")
        generators.redis_benchmark(session.redis_benchmark, server, UNMATCHED.command,
                                   requests=writes, depth=DEPTH, keys=keys)
        tools.run("vgdb", f"--pid={server.process.pid}", "dump")
        [dump] = Path(server.directory.name).glob("callgrind.out.*.*")
        total = int(re.search(rb"^totals: (\d+)", dump.read_bytes(), re.MULTILINE)[1])
        dump.unlink()
        return {"instructions": total / writes}

    if not (tools.on_path("vgdb") and session.redis_benchmark):
        raise Skipped("counting instructions needs Valgrind and redis-benchmark")
    writes, keys = whole_pipelines(session.count(COUNTED_WRITES), DEPTH), session.count(KEYS)
    # Valgrind runs one thread at a time, so a second worker would spin on the latches of the first.
    with running([replace(product.with_options("--threads", 1),
                          launcher=("valgrind", "--tool=callgrind"))
                  for product in products]) as servers:
        closed_loop.load_data(servers, UNMATCHED, keys)
        # The counts vary little, and Callgrind is slow.
        session.alternate(INSTRUCTIONS, servers, measure, rounds_max=3)


def whole_pipelines(writes: int, depth: int) -> int:
    in_flight = generators.CONNECTIONS * depth
    return in_flight * max(1, writes // in_flight)


SUITE = Suite(
    "Change feeds",
    f"A [change feed](change-feeds.md) captures each `SET` of a 32-byte value to one of {KEYS:,} "
    "keys. The peers receive `MULTI`, `SET`, `XADD` and `EXEC` instead, which count as one request "
    f"and add an entry with the same fields. Every stream is full at {MAXLEN:,} entries. The feed "
    "trims it exactly, and the peers use the cheaper `MAXLEN ~`. The CPU time includes the "
    "delivery, and each round checks that every write has its entry. `SET` without a feed, against "
    "the same transaction, is the limit for any feed. For the latency, writes have "
    f"Poisson arrivals over {LATENCY_CONNECTIONS} connections, and the peers receive only `XADD`. "
    "It is the time from the scheduled write until a consumer has read the entry with "
    "`XREADGROUP BLOCK NOACK`. A feed that does not match is compared with the same build without "
    "a feed. Callgrind counts the instructions of the whole process, with one worker.",
    run)
