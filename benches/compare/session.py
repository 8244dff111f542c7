"""One run of the benchmarks: its settings, the order of its rounds and its recorded cells."""

import re
import time
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from . import BenchError, deadline, metrics
from .inference import LOOKS
from .results import Results, by_metric
from .server import Product

# A cell gets this many rounds even if they exceed its time.
ROUNDS_MIN = 6
# The minimum is lower once the run is in its reserve and has less than this time for each cell.
LATE_ROUNDS_MIN, LATE_SECONDS = 3, 50
# The time for the rounds of a cell, if it does not get a share of the run's time.
CELL_SECONDS = 30
# Memory varies little, and each of its rounds needs new servers.
MEMORY_ROUNDS = 3
# The shares leave this much of the run's time unused, for cells that exceed theirs.
RESERVE_SECONDS = 150


@dataclass(frozen=True)
class Size:
    """Scales the durations and the data sets of all suites."""

    time: float
    data: float
    # None means that the results determine the number of rounds.
    rounds: int | None


SIZES = {
    "full": Size(time=1, data=1, rounds=None),
    "quick": Size(time=0.4, data=0.2, rounds=1),
    "smoke": Size(time=0.04, data=0.005, rounds=1),
}


class Skipped(Exception):
    """A suite needs a tool that is missing."""


@dataclass
class Session:
    tsubame: Product
    peers: list[Product]
    redis_benchmark: Path | None
    tsubame_bench: Path | None
    size: Size
    rounds: int | None
    only: str
    results: Results
    no_peers: bool
    # If this is set, only these cells of each suite are measured. They share the run's time.
    plan: dict[str, list[str]] | None = None
    # These replace the generated workloads of the suite `misses`.
    traces: list[Path] = field(default_factory=list)
    # This replaces the number of keys in the suite `recovery`.
    keys: int | None = None
    suite: str = ""
    is_sweep: bool = False
    # The suite and name of each planned cell that has not been started.
    pending: set[tuple[str, str]] = field(init=False)

    def __post_init__(self):
        self.pending = {(suite, cell) for suite, cells in (self.plan or {}).items()
                        for cell in cells if re.search(self.only, cell)}

    def start_suite(self, name: str, is_sweep: bool) -> None:
        self.pending = {(suite, cell) for suite, cell in self.pending if suite != self.suite}
        self.suite, self.is_sweep = name, is_sweep

    @property
    def memory_rounds(self) -> int:
        return min(self.rounds or MEMORY_ROUNDS, MEMORY_ROUNDS)

    @property
    def products(self) -> list[Product]:
        return [self.tsubame, *self.peers]

    def seconds(self, full: float) -> float:
        return full * self.size.time

    def count(self, full: int) -> int:
        return max(1, round(full * self.size.data))

    def wants(self, cell: str) -> bool:
        is_planned = self.plan is None or cell in self.plan[self.suite]
        return is_planned and re.search(self.only, cell) is not None

    @contextmanager
    def reporting_failure(self, what: str):
        """Records a failure and lets the run continue."""
        try:
            yield
        except (BenchError, OSError) as error:
            print(f"FAILED: {what}: {error}", flush=True)
            self.results.add_failure(what)

    def alternate(self, cell: str, servers: list, measure, rounds_max: int = LOOKS[-1]) -> None:
        """Records rounds of `measure(server)` until the cell is decided or its time is used up."""
        samples = {server.name: [] for server in servers}
        started, seconds = time.monotonic(), self.take_time_share(cell)
        is_late = seconds <= 0 and deadline.seconds_left() < LATE_SECONDS * (len(self.pending) + 1)
        rounds_min = LATE_ROUNDS_MIN if is_late else ROUNDS_MIN
        for count in range(1, (self.rounds or rounds_max) + 1):
            for server in round_order(servers, count - 1):
                samples[server.name].append(measure(server))
            if self.rounds:
                continue
            if count in LOOKS and is_decided(by_metric(samples), self.is_sweep):
                break
            if count >= rounds_min and (time.monotonic() - started) * (count + 1) / count > seconds:
                break
        self.record(cell, samples)

    def take_time_share(self, cell: str) -> float:
        """Returns the seconds for a cell. The time that it does not use goes to later cells."""
        if self.plan is None:
            return CELL_SECONDS
        self.pending.discard((self.suite, cell))
        return (deadline.seconds_left() - RESERVE_SECONDS) / (len(self.pending) + 1)

    def record(self, cell: str, samples: dict[str, list[dict[str, float]]]) -> None:
        servers = self.results.add_cell(self.suite, cell, samples)
        self.results.save()
        print(f"  {cell} (rounds: {len(next(iter(samples.values())))})")
        for name, values in servers.items():
            figures = [metrics.METRICS[key].with_unit(values[key]) for key in values]
            print(f"    {name:24}" + "".join(f"{figure:>14}" for figure in figures), flush=True)


def round_order(servers: list, index: int) -> list:
    """Rotates the servers, and reverses every second cycle, so that their predecessors vary too."""
    cycle, first = divmod(index, len(servers))
    rotated = servers[first:] + servers[:first]
    return rotated[::-1] if cycle % 2 else rotated


def is_decided(servers: dict, is_sweep: bool) -> bool:
    return all(comparison.estimate.is_decided
               for key in metrics.metric_keys(servers)
               for comparison in metrics.comparisons(servers, key, is_sweep).values())
