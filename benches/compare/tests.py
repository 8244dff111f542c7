"""Tests the statistics, the rounds and the report. `scripts/test bench` runs this module."""

import io
import math
import random
import sys
import tempfile
import time
import unittest
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import redirect_stdout
from pathlib import Path
from unittest import mock
from xml.etree import ElementTree

from . import ROOT, BenchError, cli, deadline, headline, inference, metrics, report, session, tools
from .inference import LOOKS, Verdict
from .report import chart, readme
from .results import Results
from .server import Product
from .suites import memory

DETAILS = {"Servers": "Tsubame 0.1.0", "Hardware": "a test machine", "Tsubame build": "at abc123"}


def rounds(key: str, **servers) -> dict:
    return {name: [{key: value} for value in values] for name, values in servers.items()}


def compare(key: str, ours: list[float], *peers: list[float]) -> metrics.Comparison:
    servers = {f"server {n}": {key: samples} for n, samples in enumerate([ours, *peers])}
    return metrics.comparisons(servers, key, is_sweep=False)["server 0"]


class VerdictTest(unittest.TestCase):
    def check(self, verdict: Verdict, *samples: list[float], key="throughput"):
        self.assertEqual(compare(key, *samples).estimate.verdict, verdict)

    def test_critical_values_match_the_published_table(self):
        for degrees, value in (1, 63.657), (2, 9.925), (5, 4.032), (10, 3.169), (60, 2.660):
            self.assertAlmostEqual(inference.t_critical(degrees), value, places=3)

    def test_interval_matches_a_calculation_by_hand(self):
        # The logarithms have a mean of 0.2 and a standard deviation of 0.1.
        comparison = compare("throughput", [math.exp(n / 10) for n in (1, 2, 3)], [1, 1, 1])
        self.assertEqual(comparison.describe(), "tie: 1.22 (0.69–2.17)")

    def test_insufficient_evidence_is_a_tie(self):
        self.check(Verdict.TIE, [600], [100])
        self.check(Verdict.TIE, [43, 36, 65], [63, 64, 39])
        self.check(Verdict.TIE, [0, 5], [5, 0])

    def test_certain_but_small_difference_is_a_tie(self):
        self.check(Verdict.TIE, [102] * 12, [100] * 12)
        self.check(Verdict.WIN, [104] * 12, [100] * 12)

    def test_pairing_cancels_changes_in_the_speed_of_the_machine(self):
        self.check(Verdict.WIN, [110, 221, 54.9], [100, 200, 50])
        self.check(Verdict.LOSS, [110, 221, 54.9], [100, 200, 50], key="cpu_us")

    def test_win_needs_every_peer_and_loss_needs_one(self):
        self.check(Verdict.TIE, [100] * 3, [90] * 3, [40, 80, 160])
        self.check(Verdict.LOSS, [100] * 3, [110] * 3, [70, 140, 280])


class RoundsTest(unittest.TestCase):
    """Runs cells on simulated servers, with a simulated clock."""

    def setUp(self):
        self.random, self.now = random.Random(1), 0
        self.enter(mock.patch.object(session.time, "monotonic", lambda: self.now))
        self.enter(redirect_stdout(io.StringIO()))

    def enter(self, context):
        context.__enter__()
        self.addCleanup(context.__exit__, None, None, None)

    def new_session(self, plan=None) -> session.Session:
        results = Results(Path("/nonexistent"))
        results.save = lambda: None
        results.start_run(DETAILS)
        return session.Session(Product("Tsubame", Path()), [], None, None, session.SIZES["full"],
                               None, "", results, True, plan, suite="suite")

    def simulate(self, *speeds: float, seconds=0, run=None, cell="cell") -> metrics.Comparison:
        """Has noise like that of a small virtual machine: jitter, a slow mode and a drift."""
        def measure(server: Product) -> dict[str, float]:
            nonlocal drift
            self.now += seconds
            drift += self.random.gauss(0, 0.02)
            noise = drift + self.random.gauss(0, 0.05) - 0.3 * (self.random.random() < 0.2)
            return {"throughput": speeds[int(server.name)] * math.exp(noise)}

        drift, run = 0, run or self.new_session()
        run.alternate(cell, [Product(str(n), Path()) for n in range(len(speeds))], measure)
        return metrics.comparisons(run.results.cells("suite")[cell], "throughput", False)["0"]

    def verdicts(self, cells: int, *speeds: float) -> Counter:
        return Counter(self.simulate(*speeds).estimate.verdict for _ in range(cells))

    def test_equal_servers_rarely_differ_despite_the_repeated_looks(self):
        cells = 1000
        verdicts = self.verdicts(cells, 1, 1)
        self.assertLessEqual(verdicts[Verdict.WIN] / cells, inference.ERROR_RATE / 2, verdicts)
        self.assertLessEqual(verdicts[Verdict.LOSS] / cells, inference.ERROR_RATE / 2, verdicts)

    def test_difference_of_ten_percent_is_found(self):
        self.assertGreaterEqual(self.verdicts(100, 1.1, 1)[Verdict.WIN], 90)

    def test_only_undecided_cells_get_more_rounds(self):
        self.assertEqual(len(self.simulate(2, 1, 1).ours), LOOKS[0])
        self.assertEqual(len(self.simulate(1, 1, 0.5).ours), LOOKS[-1])

    def test_unused_time_goes_to_later_cells(self):
        run = self.new_session({"suite": ["decided", "second", "third"]})
        end = 136 + session.RESERVE_SECONDS
        self.enter(mock.patch.object(deadline, "_end", end))
        counts = [len(self.simulate(speed, 1, seconds=1, run=run, cell=cell).ours)
                  for cell, speed in (("decided", 2), ("second", 1), ("third", 1))]
        self.assertEqual(counts, [12, 28, 28])

    def test_late_run_shortens_its_cells(self):
        self.enter(mock.patch.object(deadline, "_end", session.LATE_SECONDS - 1))
        result = self.simulate(1, 1, seconds=1, run=self.new_session({"suite": ["cell"]}))
        self.assertEqual(len(result.ours), session.LATE_ROUNDS_MIN)

    def test_three_servers_run_in_every_order(self):
        self.assertEqual(len({tuple(session.round_order([1, 2, 3], n)) for n in range(6)}), 6)

    def test_records_that_cannot_be_downloaded_are_skipped(self):
        run = self.new_session({"suite": ["Cities as hashes"]})
        with mock.patch.object(tools, "download_wheel", side_effect=BenchError("offline")):
            memory.run_per_item(run)
        self.assertEqual(run.results.run["skipped"], ["Cities as hashes (offline)"])
        self.assertEqual(run.results.run["failed"], [])


class DeadlineTest(unittest.TestCase):
    def test_hanging_program_in_another_thread_does_not_outlast_the_limit(self):
        started = time.monotonic()
        with self.assertRaises(deadline.OutOfTime):
            with deadline.enforced(0.2), ThreadPoolExecutor() as pool:
                pool.submit(tools.run, sys.executable, "-c", "import time; time.sleep(60)").result()
        self.assertLess(time.monotonic() - started, 30)


class ReportTest(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.path = Path(directory.name, "results.json")
        results = Results(self.path)
        results.run_name = "earlier"
        results.runs["earlier"] = {"details": DETAILS, "skipped": ["bullmq (no npm)"], "failed": []}
        results.add_cell("commands", "HSET", rounds(
            "throughput", Tsubame=[198, 200, 202], Valkey=[100] * 3, Redis=[160] * 3))
        results.add_cell("commands", "SET, depth 1", rounds(
            "throughput", Tsubame=[25, 50, 100], Valkey=[100] * 3))
        results.add_cell("memory", "Cities as hashes", rounds(
            "item_bytes", Tsubame=[100] * 5, Valkey=[80] * 5, Redis=[120] * 5))
        results.add_cell("threads", "Queue", rounds(
            "throughput", **{"threads 1": [100, 120], "threads 2": [90, 108]}))
        results.save()
        descriptions = mock.patch.dict(readme.DESCRIPTIONS, {
            "Cities as hashes": "Records", "SET, depth 1": "Writes", "Query": "Searching"})
        descriptions.start()
        self.addCleanup(descriptions.stop)
        self.documents = report.documents(Results(self.path), Results(self.path))

    def test_row_has_the_result_against_the_stronger_peer(self):
        row = "| 200 ±1% | 100 ±0% | 160 ±0% | ahead: 1.25 (1.18–1.32) | 3 |"
        self.assertIn(row, self.documents[report.PAGE])

    def test_only_significant_losses_are_listed(self):
        page, summary = self.documents[report.PAGE], self.documents[report.README]
        self.assertIn("ahead in 1, tied in 1 and behind in 1 of 3", page)
        self.assertIn("| Tsubame: 100 bytes | Valkey: 80.0 bytes | behind: 0.80", page)
        self.assertIn("| threads 2: 98.6/s | threads 1: 110/s | behind: 0.90", page)
        self.assertIn("Skipped: bullmq (no npm)", page)
        self.assertIn("* Records: 1.3 times the", summary)
        self.assertNotIn("* Writes", summary)

    def test_ties_that_are_too_noisy_are_not_presented_as_equality(self):
        text = " ".join(self.documents[report.PAGE].split())
        self.assertIn("In 1 of the ties, the rounds were too few or too noisy", text)

    def test_write_lost_in_one_round_is_not_averaged_away(self):
        results = Results(self.path)
        results.run_name = "earlier"
        results.add_cell("sentinel", "Fault", rounds("lost_writes", Tsubame=[0, 1], Valkey=[0, 0]))
        self.assertIn("| Fault | 1 | 0 | 2 |", report.page.render_reference(results))

    def test_default_run_renews_the_whole_chart(self):
        for _, rows in chart.PANELS:
            for suite, cell, _ in rows:
                self.assertIn(cell, headline.CELLS[suite])

    def test_readme_describes_the_largest_stored_losses(self):
        for loss in readme.largest_losses(*report.read(ROOT)):
            self.assertIn(loss.cell, readme.DESCRIPTIONS, "add it to report/readme.py")

    def test_summary_states_gains_and_losses(self):
        results = Results(self.path)
        for cell, ours in ("a", 1), ("b", 4):
            results.add_cell("breadth", cell, rounds("cpu_us", Tsubame=[ours], Valkey=[4]))
        text = readme.summarize(results)
        self.assertIn("ahead in 1 and behind in 1.", text)
        self.assertIn("50% less CPU time", text)

    def test_specialized_suite_is_dated_and_its_loss_is_in_the_readme(self):
        reference = Results(self.path)
        reference.run_name = "earlier"
        reference.add_cell("search", "Query", rounds("throughput", Tsubame=[1, 1], Redis=[2, 2]))
        documents = report.documents(Results(self.path), reference)
        self.assertIn("Search\n\nMeasured on earlier at abc123.", documents[report.REFERENCE_PAGE])
        self.assertIn("Searching: 0.5 times the throughput of Redis", documents[report.README])
        self.assertNotIn("Query", documents[report.PAGE])

    def test_main_page_has_only_the_last_default_run(self):
        def run(name: str, *arguments: str) -> None:
            def measure(results: Results, *_) -> None:
                results.run_name = name
                results.run = results.runs[name] = {"details": DETAILS, "skipped": [], "failed": []}
                results.add_cell("commands", name, rounds("throughput", Tsubame=[1]))
                results.save()

            argv = ["bench", "--output", str(self.path.parent), *arguments]
            with (mock.patch.multiple(cli, start_session=lambda _, results: results,
                                      run_suites=measure, signal=mock.Mock()),
                  mock.patch.object(sys, "argv", argv), redirect_stdout(io.StringIO())):
                self.assertEqual(cli.main(), 0)

        run("first")
        run("second")
        run("named", "commands")
        self.assertEqual([list(results.runs) for results in report.read(self.path.parent)],
                         [["second"], ["named"]])

    def test_bars_are_proportional(self):
        svg = ElementTree.fromstring(self.documents[report.CHART])
        widths = [float(bar.get("width")) for bar in svg.findall("{*}rect[@fill]")]
        self.assertEqual([round(width / widths[0], 2) for width in widths], [1, 0.8, 1.2])

    def test_partial_run_keeps_other_suites(self):
        results = Results(self.path)
        results.start_run(DETAILS)
        results.add_cell("commands", "SADD", rounds("throughput", Tsubame=[1]))
        results.drop_older_cells("commands")
        results.save()
        results = Results(self.path)
        self.assertEqual(list(results.cells("commands")), ["SADD"])
        self.assertEqual(list(results.cells("memory")), ["Cities as hashes"])
        self.assertEqual(len(results.runs), 2)

    @unittest.skipUnless((ROOT / report.RESULTS).exists(), "no results are committed")
    def test_committed_documents_match_the_committed_results(self):
        for name, text in report.documents(*report.read(ROOT)).items():
            self.assertEqual((ROOT / name).read_text(encoding="utf-8"), text,
                             f"{name} is out of date; run scripts/bench --report")
