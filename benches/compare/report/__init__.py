"""Generates the documents from stored results. It measures nothing."""

from pathlib import Path

from .. import ROOT
from ..results import Results
from . import chart, page, readme

RESULTS = "docs/benchmarks.json"
PAGE = "docs/benchmarks.md"
REFERENCE_RESULTS = "docs/reference/benchmarks.json"
REFERENCE_PAGE = "docs/reference/benchmarks.md"
CHART = "docs/images/benchmarks.svg"
README = "README.md"


def read(root: Path) -> tuple[Results, Results]:
    """Returns the results of the default run, and those of the suites that were run by name."""
    return Results(root / RESULTS), Results(root / REFERENCE_RESULTS)


def documents(results: Results, reference: Results) -> dict[str, str]:
    """Returns the text of each document by its path."""
    return {
        PAGE: page.render(results),
        REFERENCE_PAGE: page.render_reference(reference),
        CHART: chart.render(results),
        README: readme.update((ROOT / README).read_text(encoding="utf-8"), results, reference),
    }


def write(results: Results, reference: Results, root: Path) -> None:
    for name, text in documents(results, reference).items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text, encoding="utf-8")
