"""Generates the documents from stored results. It measures nothing."""

from pathlib import Path

from .. import ROOT
from ..results import Results
from . import chart, page, readme

RESULTS = "docs/benchmarks.json"
PAGE = "docs/benchmarks.md"
CHART = "docs/images/benchmarks.svg"
README = "README.md"


def documents(results: Results) -> dict[str, str]:
    """Returns the text of each document by its path."""
    return {
        PAGE: page.render(results),
        CHART: chart.render(results),
        README: readme.update((ROOT / README).read_text(encoding="utf-8"), results),
    }


def write(results: Results, root: Path) -> None:
    for name, text in documents(results).items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text, encoding="utf-8")
