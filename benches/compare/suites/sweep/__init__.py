"""Compares the CPU time of every data command with the peer's, while one parameter grows.

A *series* is one workload in one variation, at each size. `--only` selects series by the name
`WORKLOAD (VARIATION)`. Every measurement is written to target/bench/sweep.tsv. The suite fails if
it has a finding that is not a listed exception.

The templates of the differential tests are not used. They draw small values and invalid arguments
at random, whereas a workload must select a known part of a large value, and be repeatable.
"""

import re
import statistics
import time
from contextlib import ExitStack
from dataclasses import dataclass, field, replace

from ... import BenchError, tools
from ...server import Product, free_port, running, wait_until
from ...session import Session, Skipped
from ..search import products_of
from ..suite import Suite
from .probe import TAG, Point, Probe, Target
from .workloads import EXCEPTIONS, OTHER_GROUPS, UNMEASURED, WORKLOADS, Workload

RATIO_MIN = 0.5
# A cost grows faster than the peer's if the ratio falls by this factor, and ends below 1.
GROWTH_MAX = 4
# The CPU time of a round. A series with a finding is repeated with longer rounds.
ROUND_SECONDS, REPEATED_ROUND_SECONDS = 0.001, 0.005
# A finding counts if it is confirmed this often, each time after a pause.
CONFIRMATIONS, CONFIRMATION_PAUSE_SECONDS = 3, 1
# A command that takes this long gets one round instead of two, unless it is repeated.
SLOW_SECONDS = 0.003
# After this time without use, Tsubame has compressed the values.
IDLE_SECONDS = 25
OTHER_KEYS = 1_000_000
LOGGED_OPTIONS = ("--appendonly yes --appendfsync no --auto-aof-rewrite-percentage 0 "
                  "--notify-keyspace-events KEA --maxmemory 8gb --maxmemory-policy allkeys-lfu")
RECORDED_MAX = 30
TABLE = tools.TARGET / "bench" / "sweep.tsv"

NOT_IN_MULTI = r"WATCH|MULTI|CLUSTER"
NOT_IN_SCRIPTS = rf"{NOT_IN_MULTI}|EVAL|HIMPORT|FT\."
ONLY_IN_CLUSTERS = r"^CLUSTER"


@dataclass(frozen=True)
class Variation:
    name: str
    # The parameter that grows: "elements", "inputs" or "other keys".
    unit: str = "elements"
    # A collection of 120 elements is near the limit of a listpack.
    sizes: tuple = (10, 120, 1000, 100_000)
    point: Point = Point(10)
    # Patterns for the text of the workloads.
    includes: str = ""
    excludes: str = ONLY_IN_CLUSTERS
    # Variations with the same mode share their servers.
    mode: str = "default"


IN_CLUSTER = {"mode": "cluster", "point": Point(10, prefix=TAG), "excludes": r"SELECT|SWAPDB"}
KEYS = {"unit": "other keys", "sizes": (10, OTHER_KEYS)}
ENDS = 10, 100_000
VARIATIONS = [
    Variation("alone"),
    Variation("MULTI", sizes=ENDS, point=Point(10, context="MULTI"), excludes=NOT_IN_MULTI),
    Variation("script", point=Point(10, context="script"), excludes=NOT_IN_SCRIPTS),
    Variation("inputs", "inputs", (2, 100, 1000), Point(10_000), includes=r"\[\[|#k"),
    Variation("TTLs", point=Point(10, has_ttls=True, prefix="ttl:"), includes=r"%(hash|set)\b"),
    Variation("idle", sizes=(10, 1000, 20_000), mode="idle",
              includes=r"^(?!COPY.*=>).*%(string|hash|list|numbers|stream|pending|backlog)\b"),
    Variation("AOF, events and LFU", sizes=(10, 20_000), mode="logged"),
    Variation("other keys", mode="keys", **KEYS),
    Variation("cluster", **KEYS, **IN_CLUSTER),
    Variation("16 workers", sizes=(10, 20_000), mode="workers"),
]


@dataclass
class Series:
    workload: Workload
    variation: Variation
    # For each size, the CPU time in µs of Tsubame and of the peer.
    costs: dict[int, tuple[float, float]] = field(default_factory=dict)
    peer: str = ""

    @property
    def name(self) -> str:
        return f"{self.workload.text} ({self.variation.name})"

    def cell(self, size: int) -> str:
        return f"{self.name}, {size:,} {self.variation.unit}"

    def point(self, size: int) -> Point:
        variation = self.variation
        if variation.mode == "idle":
            # An earlier workload must not have expanded the values.
            return Point(size, prefix=f"{WORKLOADS.index(self.workload)}:")
        if variation.unit == "other keys":
            return variation.point
        return replace(variation.point, **{variation.unit: size})

    def ratio(self, size: int) -> float:
        ours, theirs = self.costs[size]
        return theirs / ours

    def grows_at(self, size: int) -> bool:
        first = min(self.costs)
        return (self.ratio(size) < min(1, self.ratio(first) / GROWTH_MAX)
                and self.costs[size][0] > self.costs[first][0] * GROWTH_MAX)

    @property
    def is_comparable(self) -> bool:
        """Otherwise the servers do different work, and only the growth is judged."""
        has_member_ttls = self.variation.point.has_ttls and "%set" in self.workload.text
        return not (self.workload.stand_in or has_member_ttls or self.variation.mode == "workers")

    def is_finding(self, size: int) -> bool:
        return self.grows_at(size) or (self.is_comparable and self.ratio(size) < RATIO_MIN)


def run(session: Session) -> None:
    check_coverage(session)
    if not (redis := [peer for peer in session.peers if peer.name == "Redis"]):
        raise Skipped("it needs Redis")
    pairs = {False: [session.tsubame, *redis]}
    try:
        pairs[True] = products_of(session)
    except Skipped as reason:
        session.results.add_skipped(f"sweep of the module types ({reason})")
    TABLE.parent.mkdir(parents=True, exist_ok=True)
    TABLE.write_text("workload\tvariation\tsize\tTsubame_us\tpeer_us\tratio\n", encoding="utf-8")
    measured = []
    try:
        for mode in dict.fromkeys(variation.mode for variation in VARIATIONS):
            for needs_modules, products in pairs.items():
                if selected := select(session, mode, needs_modules):
                    measured += selected
                    with ExitStack() as stack:
                        run_series(session, start(products, mode, stack), selected)
    finally:
        report(session, measured)


def check_coverage(session: Session) -> None:
    with running([session.tsubame]) as (server,):
        reply = server.connection.call("COMMAND", "DOCS")
    groups = {name.decode().lower(): docs[docs.index(b"group") + 1].decode()
              for name, docs in zip(reply[::2], reply[1::2])}
    covered = set().union(*(workload.names for workload in WORKLOADS))
    if missing := [name for name, group in sorted(groups.items())
                   if group not in OTHER_GROUPS and name not in covered
                   and not re.fullmatch("|".join(UNMEASURED), name)]:
        raise BenchError(f"commands without a workload: {', '.join(missing)}")


def select(session: Session, mode: str, needs_modules: bool) -> list[Series]:
    # The modules of Redis Stack need a coordinator in a cluster.
    if needs_modules and mode == "cluster":
        return []
    candidates = (Series(workload, variation)
                  for variation in VARIATIONS if variation.mode == mode
                  for workload in WORKLOADS if workload.needs_modules == needs_modules
                  and re.search(variation.includes, workload.text)
                  and not re.search(variation.excludes, workload.text))
    return [series for series in candidates if session.wants(series.name)]


def start(products: list[Product], mode: str, stack: ExitStack) -> list[Target]:
    products = [product.with_options("--enable-debug-command", "yes") for product in products]
    if mode == "workers":
        products[0] = products[0].with_options("--threads", 16)
    elif mode == "logged":
        products = [product.with_options(*LOGGED_OPTIONS.split()) for product in products]
    elif mode == "cluster":
        products = [product.with_options("--cluster-enabled", "yes", "--cluster-port", free_port())
                    for product in products]
    servers = stack.enter_context(running(products))
    for connection in (server.connection for server in servers):
        wait_until(lambda: b"\nloading:0" in connection.call("INFO"), "the server to load")
        if mode == "cluster":
            connection.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
            wait_until(lambda: b"state:ok" in connection.call("CLUSTER", "INFO"), "the cluster")
    return [Target(server) for server in servers]


def run_series(session: Session, targets: list[Target], selected: list[Series]) -> None:
    """Measures one size of all series before the next, because the keyspace only grows."""
    if selected[0].variation.mode == "idle":
        for series in selected:
            for size in series.variation.sizes:
                for target in targets:
                    Probe(target, series.workload, series.point(size))
        time.sleep(session.seconds(IDLE_SECONDS))
    for size in sorted({size for series in selected for size in series.variation.sizes}):
        started = time.monotonic()
        if selected[0].variation.unit == "other keys":
            for target in targets:
                target.connection.call("DEBUG", "POPULATE", session.count(size))
        due = [series for series in selected if size in series.variation.sizes]
        for series in due:
            with session.reporting_failure(f"sweep: {series.cell(size)}"):
                measure(targets, series, size)
        # Background work for the values of earlier workloads can last for seconds.
        for _ in range(CONFIRMATIONS):
            due_again = [it for it in due if size in it.costs and it.is_finding(size)
                         and not exception(it, size)]
            time.sleep(session.seconds(CONFIRMATION_PAUSE_SECONDS) if due_again else 0)
            for series in due_again:
                with session.reporting_failure(f"sweep: {series.cell(size)}"):
                    measure(targets, series, size, is_confirmation=True)
        with TABLE.open("a", encoding="utf-8") as table:
            for series in (it for it in due if size in it.costs):
                print(series.workload.text, series.variation.name, size,
                      *(f"{cost:.2f}" for cost in series.costs[size]), f"{series.ratio(size):.3f}",
                      sep="\t", file=table)
        names = ", ".join(dict.fromkeys(series.variation.name for series in due))
        print(f"  {names}; size {size:,}; {len(due)} workloads beside {targets[1].server.name}: "
              f"{time.monotonic() - started:.0f} s", flush=True)


def measure(targets: list[Target], series: Series, size: int, is_confirmation=False) -> None:
    def lower(probe: Probe, cost: float, seconds: float) -> float:
        return min(cost, probe.measure(seconds))

    with ExitStack() as stack:
        probes = [stack.enter_context(Probe(target, series.workload, series.point(size)))
                  for target in targets]
        # Most noise adds CPU time, so the minimum is used. It also omits the first use of a
        # compressed value.
        costs = [probe.measure(0) for probe in probes]
        for _ in range(2):
            costs = [lower(probe, cost, ROUND_SECONDS) if probe.seconds < SLOW_SECONDS else cost
                     for probe, cost in zip(probes, costs)]
        series.costs[size], series.peer = tuple(costs), targets[1].server.name
        # The clock of a thread that the host has preempted lags, so a minimum can be too low.
        if is_confirmation or series.is_finding(size):
            rounds = [[probe.measure(REPEATED_ROUND_SECONDS) for probe in probes]
                      for _ in range(5 if is_confirmation else 3)]
            series.costs[size] = tuple(map(statistics.median, zip(*rounds)))
    # The growth also depends on the measurement of the first size.
    first = min(series.costs)
    if is_confirmation and size != first and series.variation.unit != "other keys":
        measure(targets, series, first, is_confirmation)


def report(session: Session, measured: list[Series]) -> None:
    growing, slow, excepted = [], [], []
    for series in measured:
        if not (sizes := list(filter(series.is_finding, series.costs))):
            continue
        if unjustified := [size for size in sizes if not exception(series, size)]:
            grown = list(filter(series.grows_at, unjustified))
            worst = min(grown or unjustified, key=series.ratio)
            (growing if grown else slow).append((series, worst))
        else:
            excepted.append((series, min(sizes, key=series.ratio)))
    for title, findings in (("Costs that grow faster than the peer's", growing),
                            (f"Other ratios below {RATIO_MIN}", slow), ("Exceptions", excepted)):
        print(f"{title}: {len(findings)}")
        for series, size in sorted(findings, key=lambda it: it[0].ratio(it[1])):
            ours, theirs = series.costs[size]
            print(f"  {series.ratio(size):6.3f} {ours:10,.1f} µs {theirs:10,.1f} µs  "
                  f"{series.cell(size)} {exception(series, size)}".rstrip())
    cells = [(series, size) for series in measured for size in series.costs
             if series.is_comparable]
    # The report shows only the worst cells.
    for series, size in sorted(cells, key=lambda it: it[0].ratio(it[1]))[:RECORDED_MAX]:
        names = session.tsubame.name, series.peer
        samples = {name: [{"cpu_us": cost}] for name, cost in zip(names, series.costs[size])}
        session.results.add_cell(session.suite, f"`{series.cell(size)}`", samples)
    print(f"Wrote {TABLE}")
    if growing or slow:
        session.results.add_failure(f"sweep: {len(growing) + len(slow)} findings")


def exception(series: Series, size: int) -> str:
    return next((f"[{document}]" for pattern, document, ratio_min in EXCEPTIONS
                 if re.search(pattern, series.cell(size)) and series.ratio(size) >= ratio_min), "")


SUITE = Suite(
    "Sweep of all data commands",
    f"[{len(WORKLOADS)} workloads](../benches/compare/suites/sweep/workloads.py) cover every data "
    "command. Each runs with small and large values, with few and many keys and inputs, in `MULTI` "
    "and in a script, and in a cluster. One connection sends pipelines. The table has the "
    f"{RECORDED_MAX} lowest ratios, each from a few short rounds.",
    run)
