"""One run of the benchmarks: its settings, the order of its rounds and its recorded cells."""

import re
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from . import BenchError, metrics
from .results import Results
from .server import Product


@dataclass(frozen=True)
class Size:
    """Scales the durations and the data sets of all suites."""

    time: float
    data: float
    rounds: int


SIZES = {
    "full": Size(time=1, data=1, rounds=3),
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
    rounds: int
    only: str
    results: Results
    no_peers: bool
    suite: str = ""

    @property
    def products(self) -> list[Product]:
        return [self.tsubame, *self.peers]

    def seconds(self, full: float) -> float:
        return full * self.size.time

    def count(self, full: int) -> int:
        return max(1, round(full * self.size.data))

    def wants(self, cell: str) -> bool:
        return re.search(self.only, cell) is not None

    @contextmanager
    def reporting_failure(self, what: str):
        """Records a failure and lets the run continue."""
        try:
            yield
        except (BenchError, OSError) as error:
            print(f"FAILED: {what}: {error}", flush=True)
            self.results.add_failure(what)

    def alternate(self, cell: str, servers: list, measure) -> None:
        """Records `measure(server)` for every round. Each round starts with another server."""
        samples = {server.name: [] for server in servers}
        for first in range(self.rounds):
            for offset in range(len(servers)):
                server = servers[(first + offset) % len(servers)]
                samples[server.name].append(measure(server))
        self.record(cell, samples)

    def record(self, cell: str, samples: dict[str, list[dict[str, float]]]) -> None:
        servers = self.results.add_cell(self.suite, cell, samples)
        print(f"  {cell}")
        for name, values in servers.items():
            figures = [metrics.METRICS[key].with_unit(values[key]) for key in values]
            print(f"    {name:24}" + "".join(f"{figure:>14}" for figure in figures), flush=True)
