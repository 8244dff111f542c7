"""Derives the comparisons that the documents report."""

from dataclasses import dataclass

from .. import BOUNDS, TSUBAME
from ..metrics import Comparison, compare
from ..results import Results
from ..suites import SUITES


@dataclass(frozen=True)
class Finding:
    suite: str
    cell: str
    server: str
    comparison: Comparison


def metric_keys(servers: dict) -> list[str]:
    return list(next(iter(servers.values())))


def comparisons(suite: str, servers: dict, key: str) -> dict[str, Comparison]:
    """Returns the comparisons of one cell and metric, by the name of the compared server."""
    first, *others = servers
    if SUITES[suite].is_sweep:
        found = {name: compare(servers, key, name, [first]) for name in others}
    else:
        found = {TSUBAME: compare(servers, key, TSUBAME, others)}
    return {name: comparison for name, comparison in found.items() if comparison}


def against_peers(results: Results) -> list[Finding]:
    found = collect(results, [name for name, suite in SUITES.items() if not suite.is_sweep])
    return [finding for finding in found if finding.comparison.baseline_name not in BOUNDS]


def thread_throughput(results: Results) -> list[Finding]:
    found = collect(results, [name for name, suite in SUITES.items() if suite.is_sweep])
    return [finding for finding in found if finding.comparison.metric.higher_is_better]


def losses(findings: list[Finding]) -> list[Finding]:
    """Returns the losses, the largest first."""
    found = [finding for finding in findings if finding.comparison.is_loss]
    return sorted(found, key=lambda finding: finding.comparison.ratio)


def collect(results: Results, suites: list[str]) -> list[Finding]:
    return [Finding(suite, cell, name, comparison)
            for suite in suites
            for cell, servers in results.cells(suite).items()
            for key in metric_keys(servers)
            for name, comparison in comparisons(suite, servers, key).items()]
