"""Derives the comparisons that the documents report."""

from dataclasses import dataclass

from .. import BOUNDS, headline
from ..inference import EFFECT_MIN, Verdict
from ..metrics import Comparison, comparisons, metric_keys
from ..results import Results
from ..suites import SUITES


@dataclass(frozen=True)
class Finding:
    suite: str
    cell: str
    server: str
    comparison: Comparison

    @property
    def is_headline(self) -> bool:
        return self.cell in headline.CELLS.get(self.suite, ())


def against_peers(results: Results) -> list[Finding]:
    found = collect(results, [name for name, suite in SUITES.items() if not suite.is_sweep])
    return [finding for finding in found if finding.comparison.baseline_name not in BOUNDS]


def thread_throughput(results: Results) -> list[Finding]:
    found = collect(results, [name for name, suite in SUITES.items() if suite.is_sweep])
    return [finding for finding in found if finding.comparison.metric.higher_is_better]


def losses(findings: list[Finding]) -> list[Finding]:
    """Returns the losses, the largest first."""
    found = [finding for finding in findings if finding.comparison.estimate.verdict is Verdict.LOSS]
    return sorted(found, key=lambda finding: finding.comparison.estimate.ratio)


def tally(findings: list[Finding]) -> str:
    verdicts = [finding.comparison.estimate.verdict for finding in findings]
    return (f"ahead in {verdicts.count(Verdict.WIN)}, tied in {verdicts.count(Verdict.TIE)} and "
            f"behind in {verdicts.count(Verdict.LOSS)} of {len(verdicts)} comparisons")


def undecided_note(findings: list[Finding]) -> str:
    """Returns a sentence about the ties that do not show equality, or nothing if there are none."""
    count = sum(not finding.comparison.estimate.is_decided for finding in findings)
    return (f" In {count} of the ties, the rounds were too few or too noisy to rule out a "
            f"difference of {EFFECT_MIN:.0%}.") if count else ""


def collect(results: Results, suites: list[str]) -> list[Finding]:
    return [Finding(suite, cell, name, comparison)
            for suite in suites
            for cell, servers in results.cells(suite).items()
            for key in metric_keys(servers)
            for name, comparison in comparisons(servers, key, SUITES[suite].is_sweep).items()]
