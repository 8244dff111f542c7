"""Generates the README's figures, between its marker comments."""

from .. import BenchError
from ..results import Results
from . import findings
from .markdown import paragraph, table

START = "<!-- scripts/bench: start of generated figures -->"
END = "<!-- scripts/bench: end of generated figures -->"
LOSSES_SHOWN = 5


def update(readme: str, results: Results) -> str:
    before, _, rest = readme.partition(START)
    _, end, after = rest.partition(END)
    if not end:
        raise BenchError("README.md lacks the markers for the generated figures")
    return before + "\n\n".join([START, *figures(results), END]) + after


def figures(results: Results) -> list[str]:
    blocks = ["![Throughput, CPU time, latency and memory of Tsubame, Valkey and Redis]"
              "(docs/images/benchmarks.svg)"]
    found = findings.against_peers(results)
    losses = findings.losses(found)
    wins = sum(finding.comparison.ratio > 1 for finding in found)
    if found:
        blocks.append(paragraph(
            f"In {len(found)} comparisons with the better peer, Tsubame is ahead in {wins} and "
            f"behind in {len(losses)}. These counts include differences within the noise."
            + (" The largest losses are:" if losses else "")))
    if losses:
        blocks.append(table(["Workload", "Metric", "Tsubame", "Better peer"],
                            [loss_row(loss) for loss in losses[:LOSSES_SHOWN]]))
    setups = dict.fromkeys(f"{run['details']['Servers']} on {run['details']['Hardware']}"
                           for run in results.runs.values())
    return [*blocks, paragraph(
        f"`scripts/bench` measured {'; '.join(setups)}. [Benchmarks](docs/benchmarks.md) has the "
        "method, the spread and all results.")]


def loss_row(loss: findings.Finding) -> list[str]:
    comparison, metric = loss.comparison, loss.comparison.metric
    return [loss.cell, metric.title, metric.with_unit(comparison.ours),
            f"{metric.with_unit(comparison.baseline)} ({comparison.baseline_name})"]
