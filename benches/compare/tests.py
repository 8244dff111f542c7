"""Tests the report on fixed samples. `scripts/test bench` runs this module."""

import tempfile
import unittest
from pathlib import Path
from xml.etree import ElementTree

from . import ROOT, report
from .results import Results

DETAILS = {"Servers": "Tsubame 0.1.0", "Hardware": "a test machine"}


def rounds(key: str, **servers) -> dict:
    return {name: [{key: value} for value in values] for name, values in servers.items()}


class ReportTest(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.path = Path(directory.name, "results.json")
        results = Results(self.path)
        results.run_name = "earlier"
        results.runs["earlier"] = {"details": DETAILS, "skipped": ["bullmq (no npm)"], "failed": []}
        results.add_cell("commands", "HSET", rounds(
            "throughput", Tsubame=[190, 200, 230], Valkey=[100] * 3, Redis=[160] * 3))
        results.add_cell("memory", "String of 32 bytes", rounds(
            "item_bytes", Tsubame=[100], Valkey=[80], Redis=[120]))
        results.add_cell("threads", "Queue", rounds(
            "throughput", **{"threads 1": [100, 120], "threads 2": [90, 108]}))
        results.save()
        self.documents = report.documents(Results(self.path))

    def test_ratio_uses_the_median_of_the_better_peer(self):
        row = "| HSET | 200 ±10% | 100 ±0% | 160 ±0% | 1.25 |"
        self.assertIn(row, self.documents[report.PAGE])

    def test_losses_and_skipped_suites_are_listed(self):
        page, readme = self.documents[report.PAGE], self.documents[report.README]
        self.assertIn("behind the better peer in 1 of 2", page)
        self.assertIn("| Tsubame: 100 bytes | Valkey: 80.0 bytes | 0.80 | one sample |", page)
        self.assertIn("| threads 2: 99.0/s | threads 1: 110/s | 0.90 | yes |", page)
        self.assertIn("Skipped: bullmq (no npm)", page)
        self.assertIn("| 100 bytes | 80.0 bytes (Valkey) |", readme)

    def test_bars_are_proportional(self):
        chart = ElementTree.fromstring(self.documents[report.CHART])
        widths = [float(bar.get("width")) for bar in chart.findall("{*}rect[@fill]")]
        self.assertEqual([round(width / widths[0], 2) for width in widths], [1, 0.8, 1.2])

    def test_partial_run_keeps_other_suites(self):
        results = Results(self.path)
        results.start_run(DETAILS)
        results.add_cell("commands", "SADD", rounds("throughput", Tsubame=[1]))
        results.drop_older_cells("commands")
        results.save()
        results = Results(self.path)
        self.assertEqual(list(results.cells("commands")), ["SADD"])
        self.assertEqual(list(results.cells("memory")), ["String of 32 bytes"])
        self.assertEqual(len(results.runs), 2)

    @unittest.skipUnless((ROOT / report.RESULTS).exists(), "no results are committed")
    def test_committed_documents_match_the_committed_results(self):
        for name, text in report.documents(Results(ROOT / report.RESULTS)).items():
            self.assertEqual((ROOT / name).read_text(encoding="utf-8"), text,
                             f"{name} is out of date; run scripts/bench --report")
