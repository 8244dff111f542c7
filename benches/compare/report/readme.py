"""Generates the README's figures, between its marker comments."""

from .. import BenchError
from ..inference import Verdict, average
from ..metrics import Comparison
from ..results import Results
from . import findings
from .markdown import bullets, paragraph

START = "<!-- scripts/bench: start of generated figures -->"
END = "<!-- scripts/bench: end of generated figures -->"
LOSSES_SHOWN = 6
# Cells in a user's words. A test requires an entry for each of the largest stored losses.
DESCRIPTIONS = {
    "SET record, settled": "Writing JSON strings, including their later compression",
    "evicting SET record": "Writing JSON strings to a full cache",
    "evicting SET random": "Writing incompressible strings to a full cache",
    "Cache-aside of cities as JSON strings": "A full cache of compressed JSON strings",
    "replica SET": "Pipelined writes with a replica",
    "PUBLISH to 1": "Publishing to one subscriber",
    "replica SET WAIT": "Confirming each write with `WAIT`",
    "GET, depth 1": "`GET` without pipelining",
    "GET 1000 KB": "Reading 1 MB values",
    "SET 100 KB": "Writing 100 KB values",
    "BITOP 100 KB": "`BITOP` of 100 KB bitmaps",
    "BITCOUNT 1 MB": "`BITCOUNT` of a 1 MB bitmap",
    "GET and SET, Zipf, 20,000/s": "20,000 reads and writes per second",
    "PFMERGE": "Merging HyperLogLogs with `PFMERGE`",
    "KEYS of 50,000": "`KEYS` on a database with 50,000 keys",
    "KEYS SCAN of 20": "`KEYS` and `SCAN` of a nearly empty database",
    "CLUSTER SLOTS, 30 nodes": "`CLUSTER SLOTS` with 30 nodes",
    "Resharding with redis-cli": "Resharding with `redis-cli`",
}


def update(readme: str, results: Results, reference: Results) -> str:
    before, _, rest = readme.partition(START)
    _, end, after = rest.partition(END)
    if not end:
        raise BenchError("README.md lacks the markers for the generated figures")
    return before + "\n\n".join([START, *figures(results, reference), END]) + after


def figures(results: Results, reference: Results) -> list[str]:
    blocks = ["![Throughput, CPU time, latency and memory of Tsubame, Valkey and Redis]"
              "(docs/images/benchmarks.svg)", paragraph(summarize(results))]
    losses = largest_losses(results, reference)
    if items := [describe(loss) for loss in losses]:
        blocks += ["These are the largest losses there and in the\n"
                   "[specialized suites](docs/reference/benchmarks.md#losses). Some\n"
                   "[rare commands](docs/decisions/command-costs.md) lose by more.",
                   bullets(items)]
    return blocks


def summarize(results: Results) -> str:
    verdicts = [it.comparison.estimate.verdict for it in findings.against_peers(results)]
    text = (f"In {len(verdicts)} [comparisons](docs/benchmarks.md) with the better of Redis and "
            f"Valkey, Tsubame is ahead in {verdicts.count(Verdict.WIN)} and behind in "
            f"{verdicts.count(Verdict.LOSS)}. The other differences are within the noise.")
    if breadth := [ratio(it.comparison) for it in findings.collect(results, ["breadth"])]:
        factor = average(breadth)
        text += (f" Across {len(breadth)} mostly pipelined workloads, it uses "
                 f"{abs(factor - 1):.0%} {'more' if factor > 1 else 'less'} CPU time "
                 "(geometric mean).")
    return text


def largest_losses(results: Results, reference: Results) -> list[findings.Finding]:
    others = [finding for finding in findings.against_peers(reference) if not finding.is_headline]
    return findings.losses(findings.against_peers(results) + others)[:LOSSES_SHOWN]


def describe(loss: findings.Finding) -> str:
    title = loss.comparison.metric.title
    quantity = "CPU time" if title.startswith("CPU") else title.lower()
    return (f"{DESCRIPTIONS.get(loss.cell, loss.cell)}: {ratio(loss.comparison):.1f} times the "
            f"{quantity} of {loss.comparison.baseline_name}")


def ratio(comparison: Comparison) -> float:
    return average(comparison.ours) / average(comparison.baseline)
