"""Counts the cache lines that the workers exchange for each request, with 8 and with 32 workers.

The server runs under the Valgrind tool of cache_lines.c, so the result does not depend on the
number of CPUs. The exit status is 1 if a count grows by more than 25%, or if a read writes a
process-wide line. Needs Linux on x86-64, Valgrind with its headers, pkg-config and a C compiler.
See docs/internals/scaling.md.
"""

import argparse
import hashlib
import random
import re
import signal
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from itertools import count, groupby
from pathlib import Path

from . import TSUBAME, BenchError, tools
from .resp import Connection, encode, load
from .server import Product, Server, running, wait_until

Request = tuple[str | bytes | int, ...]

GROWTH_MAX = 1.25
KEYS = 20_000
CHANNELS = 8
CONNECTIONS_PER_WORKER = 4
# A line is process-wide if most workers write it, and it moves at least this often per request.
# A single latch or entry moves far less often.
PROCESS_WIDE_TRANSFERS_MIN = 0.05

SCRIPT = "redis.call('SET', KEYS[1], ARGV[1]) return redis.call('STRLEN', KEYS[1])"
SCRIPT_SHA = hashlib.sha1(SCRIPT.encode()).hexdigest()

# Without migration, every worker keeps its connections. Background work would add its own lines.
OPTIONS = ("--connection-migration", "no", "--latency-tracking", "no", "--activedefrag", "no",
           "--hz", "1", "--maxmemory-policy", "allkeys-lru")
NEW_KEYS = count()


def old_key() -> str:
    return f"key:{random.randrange(KEYS)}"


def value() -> bytes:
    """Returns a value that the server cannot compress."""
    return random.randbytes(100)


REQUESTS: dict[str, Callable[[], Request]] = {
    "GET": lambda: ("GET", old_key()),
    "SET": lambda: ("SET", old_key(), value()),
    "script": lambda: ("EVALSHA", SCRIPT_SHA, 1, old_key(), value()),
    "PUBLISH": lambda: ("PUBLISH", f"channel:{random.randrange(CHANNELS)}", "message"),
    "SET new": lambda: ("SET", f"new:{next(NEW_KEYS)}", value()),
    "HSET new": lambda: ("HSET", f"new:{next(NEW_KEYS)}", "name", "Ann", "country", "NZ"),
    "script new": lambda: ("EVALSHA", SCRIPT_SHA, 1, f"new:{next(NEW_KEYS)}", value()),
}


@dataclass(frozen=True)
class Cell:
    """A request, and the state of the server: "", "journal", "maxmemory" or "evicting"."""

    request: str
    state: str = ""

    @property
    def name(self) -> str:
        return f"{self.request}, {self.state}" if self.state else self.request


# The cells of one state share a server. PUBLISH is last, because a subscription changes scripts.
CELLS = [
    *(Cell(request, state) for state in ("", "maxmemory")
      for request in ("GET", "SET", "script", "SET new", "HSET new", "PUBLISH")),
    *(Cell(request, "evicting")
      for request in ("SET new", "HSET new", "script new", "GET", "PUBLISH")),
    Cell("SET", "journal"),
]


@dataclass(frozen=True)
class SharedLine:
    """A process-wide line. The numbers are per request."""

    writes: float
    atomic_writes: float
    transfers: float
    last_writer: str


@dataclass(frozen=True)
class Counts:
    by_function: dict[str, float]
    lines: list[SharedLine]

    @property
    def transfers(self) -> float:
        return sum(self.by_function.values())


class CacheModel:
    """Builds the Valgrind tool in `directory`, and controls it."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.control = directory / "control"
        self.log = directory / "log"
        build_tool(directory)

    @contextmanager
    def server(self, program: Path, *options: str | int) -> Iterator[Server]:
        self.control.write_bytes(b"")
        launcher = ("env", f"VALGRIND_LIB={self.directory}", "valgrind", "--quiet",
                    "--tool=cache-lines", "--fair-sched=yes", f"--control={self.control}",
                    f"--log-file={self.log}")
        with running([Product(TSUBAME, program, OPTIONS + options, launcher=launcher)]) as [server]:
            try:
                yield server
            finally:
                # A shutdown would save a snapshot under Valgrind.
                server.process.kill()

    def send(self, server: Server, command: bytes) -> None:
        with self.control.open("ab") as control:
            control.write(command)
        # The tool reads its commands when a thread resumes.
        server.connection.call("PING")

    def stop(self, server: Server) -> list[list[str]]:
        """Returns the rows that the tool prints."""
        start = self.log.stat().st_size
        self.send(server, b"p")
        wait_until(lambda: self.log.read_bytes()[start:].endswith(b"end\n"), "the counts")
        return [row.split("\t") for row in self.log.read_bytes()[start:].decode().splitlines()]


def build_tool(directory: Path) -> None:
    def setting(option: str) -> list[str]:
        return tools.run("pkg-config", option, "valgrind").split()

    [prefix], [address] = setting("--variable=prefix"), setting("--variable=valt_load_address")
    platform = "VGA_amd64", "VGO_linux", "VGP_amd64_linux", "VGPV_amd64_linux_vanilla"
    tools.run("cc", "-O2", "-static", "-nostdlib", "-fno-pie", "-no-pie", "-fno-builtin",
              "-fno-stack-protector", "-fno-strict-aliasing", "-u", "_start",
              f"-Wl,-Ttext-segment={address}", *(f"-D{name}=1" for name in platform),
              *setting("--cflags"), Path(__file__).with_suffix(".c"), *setting("--libs"),
              "-lgcc-sup-amd64-linux", "-o", directory / "cache-lines-amd64-linux")
    for name in "vgpreload_core-amd64-linux.so", "default.supp":
        (directory / name).symlink_to(Path(prefix, "libexec/valgrind", name))


def drive(server: Server, clients: list[Connection], cell: Cell, requests: int, depth: int) -> int:
    """Sends at least `requests` requests, to all clients in turn. Returns their number."""
    sent = 0
    while sent < requests:
        # The size of a round must not depend on how fast the workers are relative to this loop.
        server.process.send_signal(signal.SIGSTOP)
        for client in clients:
            client.send(b"".join(encode(REQUESTS[cell.request]()) for _ in range(depth)))
        server.process.send_signal(signal.SIGCONT)
        for client in clients:
            for _ in range(depth):
                client.read()
        sent += depth * len(clients)
    return sent


def prepare(server: Server, state: str) -> None:
    connection = server.connection
    connection.call("SCRIPT", "LOAD", SCRIPT)
    load([connection], (encode(("SET", f"key:{number}", value())) for number in range(KEYS)))
    if state in ("maxmemory", "evicting"):
        memory = connection.info("INFO", "memory")
        used = int(memory["used_memory"]) - int(memory["mem_not_counted_for_evict"])
        connection.call("CONFIG", "SET", "maxmemory", used if state == "evicting" else 100 * used)


def measure(model: CacheModel, cells: list[Cell], workers: int,
            options: argparse.Namespace) -> Iterator[tuple[Cell, Counts]]:
    """Measures cells that have the same state."""
    state = cells[0].state
    save = () if state == "journal" else ("--save", "")
    with model.server(options.server, "--threads", workers, *save) as server, ExitStack() as stack:
        def connect() -> Connection:
            connection = stack.enter_context(closing(Connection(server.port)))
            connection.call("PING")
            return connection

        prepare(server, state)
        # In real time, the workers would seem stalled, and one would keep most connections.
        model.send(server, b"z")
        clients = [connect() for _ in range(CONNECTIONS_PER_WORKER * workers)]
        for cell in cells:
            for channel in range(CHANNELS if cell.request == "PUBLISH" else 0):
                connect().call("SUBSCRIBE", f"channel:{channel}")
            model.send(server, b"z")
            drive(server, clients, cell, 2 * options.requests, 16)
            model.send(server, b"z")
            sent = drive(server, clients, cell, options.requests, options.depth)
            yield cell, parse_counts(model.stop(server), workers, sent)


def parse_counts(rows: list[list[str]], workers: int, requests: int) -> Counts:
    by_function: Counter[str] = Counter()
    lines = []
    for kind, *fields in rows:
        if kind == "function":
            by_function[fields[1]] += int(fields[0])
        elif kind == "line" and 2 * int(fields[0]) > workers:
            writes, atomic_writes, transfers = (int(field) / requests for field in fields[1:4])
            if transfers >= PROCESS_WIDE_TRANSFERS_MIN:
                lines.append(SharedLine(writes, atomic_writes, transfers, fields[4]))
    return Counts({name: total / requests for name, total in by_function.most_common()},
                  sorted(lines, key=lambda line: -line.transfers))


def print_details(title: str, counts: Counts) -> None:
    def short(function: str) -> str:
        return re.sub(r"\b[a-z_0-9]+::(?=[\w<])", "", function)

    print(f"{title}: {counts.transfers:.1f} transfers")
    for function, transfers in list(counts.by_function.items())[:8]:
        print(f"  {transfers:6.2f} in {short(function)}")
    for line in counts.lines[:8]:
        print(f"  process-wide: {line.transfers:.2f} transfers, {line.writes:.2f} writes, "
              f"{line.atomic_writes:.2f} atomic, last by {short(line.last_writer)}")


def print_table(results: dict[Cell, list[Counts]], workers: list[int]) -> list[str]:
    """Returns the failed checks."""
    failures = []
    print(f"| Request | {workers[0]} workers | {workers[1]} workers | Growth | Process-wide lines |")
    print("| --- | --- | --- | --- | --- |")
    for cell, (few, many) in results.items():
        growth = many.transfers / few.transfers
        print(f"| {cell.name} | {few.transfers:.1f} | {many.transfers:.1f} | {growth - 1:+.0%} "
              f"| {len(many.lines)} |")
        if growth > GROWTH_MAX:
            failures.append(f"{cell.name} grows by {growth - 1:.0%}")
        if cell.request == "GET" and many.lines:
            failures.append(f"{cell.name} writes a process-wide line")
    return failures


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/cache-lines", description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--only", default="", type=re.compile, metavar="REGEX",
        help="count only the cells with a matching name")
    add("--workers", nargs=2, type=int, choices=range(4, 65), default=[8, 32], metavar="N",
        help="the two numbers of workers, from 4 to 64 (default: 8 32)")
    add("--depth", type=int, choices=range(1, 129), default=1, metavar="N",
        help="the requests in a pipeline (default: 1)")
    add("--requests", type=int, default=4000, metavar="N", help="for each count (default: 4000)")
    add("--details", action="store_true", help="name the functions and the process-wide lines")
    add("--server", type=lambda text: Path(text).absolute(), metavar="PATH",
        help="Tsubame binary with symbols (default: a release build)")
    options = parser.parse_args()
    if options.requests < 1:
        parser.error("--requests must be at least 1")
    if not any(options.only.search(cell.name) for cell in CELLS):
        parser.error("--only matches no cell")
    return options


def main() -> int:
    options = parse_options()
    # Unwind on this signal, so that the server is stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    results: dict[Cell, list[Counts]] = {
        cell: [] for cell in CELLS if options.only.search(cell.name)}
    groups = [list(cells) for _, cells in groupby(results, lambda cell: cell.state)]
    try:
        options.server = options.server or tools.build("tsubame")
        with tempfile.TemporaryDirectory(prefix="tsubame-cache-lines-") as directory:
            model = CacheModel(Path(directory))
            for cells in groups:
                for workers in options.workers:
                    for cell, counts in measure(model, cells, workers, options):
                        results[cell].append(counts)
                        if options.details:
                            print_details(f"{cell.name}, {workers} workers", counts)
    except (BenchError, OSError) as error:
        print(f"cache-lines: {error}", file=sys.stderr)
        return 1
    failures = print_table(results, options.workers)
    for failure in failures:
        print(f"failed: {failure}")
    return 1 if failures else 0
