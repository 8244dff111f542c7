"""Generates the README's figures, between its marker comments."""

from .. import BenchError
from ..inference import average
from ..metrics import METRICS
from ..results import Results
from . import findings
from .markdown import bullets, paragraph

START = "<!-- scripts/bench: start of generated figures -->"
END = "<!-- scripts/bench: end of generated figures -->"
LOSSES_SHOWN_PER_METRIC = 6


def update(readme: str, results: Results) -> str:
    before, _, rest = readme.partition(START)
    _, end, after = rest.partition(END)
    if not end:
        raise BenchError("README.md lacks the markers for the generated figures")
    return before + "\n\n".join([START, *figures(results), END]) + after


def figures(results: Results) -> list[str]:
    found = findings.against_peers(results)
    headline = [finding for finding in found if finding.is_headline]
    runs = sorted({results.suites[finding.suite][finding.cell]["run"] for finding in headline})
    setups = dict.fromkeys("{Servers} on {Hardware}".format_map(results.runs[run]["details"])
                           for run in runs)
    blocks = ["![Throughput, CPU time, latency and memory of Tsubame, Valkey and Redis]"
              "(docs/images/benchmarks.svg)"]
    if headline:
        blocks.append(paragraph(
            f"In the headline workloads of `scripts/bench`, Tsubame is {findings.tally(headline)} "
            "with the stronger peer. A difference within the noise counts as a tie."
            f"{findings.undecided_note(headline)} The servers were {'; '.join(setups)}. "
            "[Benchmarks](docs/benchmarks.md) has the method, and all results with their dates and "
            "builds."))
    blocks.append("## Where a peer is better")
    if losses := findings.losses(found):
        blocks += ["These measured differences exceed the noise:",
                   bullets(describe_losses(results, losses, runs[-1:]))]
    return blocks


def describe_losses(results: Results, losses: list[findings.Finding], latest: list[str]):
    """Yields one item for each metric. A loss that is not from the `latest` run names its run."""
    def describe(loss: findings.Finding) -> str:
        comparison = loss.comparison
        change = average(comparison.ours) / average(comparison.baseline) - 1
        is_latest = results.suites[loss.suite][loss.cell]["run"] in latest
        note = "" if is_latest else f", measured on {results.origin(loss.suite, loss.cell)}"
        return (f"{loss.cell} ({abs(change):.0%} {'above' if change > 0 else 'below'} "
                f"{comparison.baseline_name}{note})")

    for metric in METRICS.values():
        items = [describe(loss) for loss in losses if loss.comparison.metric is metric]
        if (hidden := len(items) - LOSSES_SHOWN_PER_METRIC) > 0:
            items[-hidden:] = [f"[{hidden} more](docs/benchmarks.md#losses)"]
        if items:
            yield f"**{metric.title}:** {'; '.join(items)}."
