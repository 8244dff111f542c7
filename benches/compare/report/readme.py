"""Generates the README's figures, between its marker comments."""

from .. import TSUBAME, BenchError
from ..inference import Verdict, average
from ..metrics import METRICS, Comparison, comparisons
from ..results import Results
from ..suites import operations
from . import findings
from .markdown import bullets, paragraph, table

START = "<!-- scripts/bench: start of generated figures -->"
END = "<!-- scripts/bench: end of generated figures -->"
LOSSES_SHOWN_PER_METRIC = 6
# The label, suite, cell and metric of each row. The selection does not depend on the results.
SUMMARY = [
    ("Memory per key with a 32-byte string", "memory", "String of 32 bytes", "item_bytes"),
    ("Memory per city record, as a hash", "memory", "Cities as hashes", "item_bytes"),
    ("Memory per city record, as an idle JSON string", "memory", "Cities as JSON strings",
     "item_bytes"),
    ("Peak memory during `BGSAVE` under writes", "operations", operations.BGSAVE, "save_percent"),
    ("CPU time per `GET`, without pipelining", "commands", "GET, depth 1", "cpu_us"),
    ("CPU time per `SET`, in pipelines of 16", "commands", "SET, depth 16", "cpu_us"),
]


def update(readme: str, results: Results, reference: Results) -> str:
    before, _, rest = readme.partition(START)
    _, end, after = rest.partition(END)
    if not end:
        raise BenchError("README.md lacks the markers for the generated figures")
    return before + "\n\n".join([START, *figures(results, reference), END]) + after


def figures(results: Results, reference: Results) -> list[str]:
    found = findings.against_peers(results)
    setups = dict.fromkeys("{Servers} on {Hardware}".format_map(run["details"])
                           for run in results.runs.values())
    blocks = [*summarize(results),
              "![Throughput, CPU time, latency and memory of Tsubame, Valkey and Redis]"
              "(docs/images/benchmarks.svg)"]
    if found:
        blocks.append(paragraph(
            f"In the headline workloads of `scripts/bench`, Tsubame is {findings.tally(found)} "
            "with the stronger peer. A difference within the noise counts as a tie."
            f"{findings.undecided_note(found)} The servers were {'; '.join(setups)}. "
            "[Benchmarks](docs/benchmarks.md) has the method and all results."))
    blocks.append("## Where a peer is better")
    if losses := findings.losses(found):
        blocks += ["These measured differences exceed the noise:",
                   bullets(describe_losses(losses, "docs/benchmarks.md"))]
    others = [finding for finding in findings.against_peers(reference) if not finding.is_headline]
    if losses := findings.losses(others):
        page = "docs/reference/benchmarks.md"
        blocks += [f"The [specialized suites]({page}) found these losses in separate runs:",
                   bullets(describe_losses(losses, page))]
    return blocks


def summarize(results: Results) -> list[str]:
    """Returns the blocks that compare memory and CPU time with the stronger peer."""
    rows = [[label, it.metric.with_unit(it.ours),
             f"{it.metric.with_unit(it.baseline)} ({it.baseline_name})",
             "Tie" if it.estimate.verdict is Verdict.TIE else change(ratio(it), "less", "more")]
            for label, suite, cell, key in SUMMARY if cell in results.cells(suite)
            for it in comparisons(results.cells(suite)[cell], key, is_sweep=False).values()]
    blocks = [table(["", TSUBAME, "Stronger peer", "Difference"], rows)] if rows else []
    if breadth := [ratio(it.comparison) for it in findings.collect(results, ["breadth"])]:
        blocks.append(paragraph(
            f"Across [{len(breadth)} workloads](docs/benchmarks.md#breadth), most of them "
            f"pipelined, Tsubame uses {change(average(breadth), 'less', 'more')} CPU time than the "
            "stronger peer of each (geometric mean)."))
    return blocks


def describe_losses(losses: list[findings.Finding], page: str):
    """Yields one item for each metric."""
    for metric in METRICS.values():
        items = [f"{loss.cell} ({change(ratio(loss.comparison), 'below', 'above')} "
                 f"{loss.comparison.baseline_name})"
                 for loss in losses if loss.comparison.metric is metric]
        if (hidden := len(items) - LOSSES_SHOWN_PER_METRIC) > 0:
            items[-hidden:] = [f"[{hidden} more]({page}#losses)"]
        if items:
            yield f"**{metric.title}:** {'; '.join(items)}."


def ratio(comparison: Comparison) -> float:
    return average(comparison.ours) / average(comparison.baseline)


def change(factor: float, lower: str, higher: str) -> str:
    return f"{abs(factor - 1):.0%} {higher if factor > 1 else lower}"
