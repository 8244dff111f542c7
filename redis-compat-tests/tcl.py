#!/usr/bin/env python3
"""Runs Valkey's Tcl test suite against Tsubame and compares the results with those of Valkey.

Each unit runs in a private copy of the suite in which `src/valkey-server` is the server under test. A test
fails only if the reference passes it and the candidate does not. The reference's results are cached per
binary. `tcl-skips.txt` lists the tests that depend on Valkey's implementation.

usage: tcl.py --suite CHECKOUT --candidate SERVER --reference SERVER [--units NAME[,NAME]] [--jobs N] [--table]
       tcl.py --suite CHECKOUT --address HOST:PORT --reference SERVER      a running server; runs fewer tests
"""

from __future__ import annotations

import argparse
import concurrent.futures
import hashlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from dataclasses import asdict, dataclass, field
from pathlib import Path

import topology

HERE = Path(__file__).resolve().parent
SKIPS = HERE / "tcl-skips.txt"
PORTS_PER_JOB = 400
SILENT_SECONDS_MAX = 240  # a test that takes longer is considered hung and aborts its unit
# Random numbers in test names, after `Set #`, `from #`, `node #`, `Instance #` and similar
# prefixes.
RANDOM_NUMBERS = re.compile(r"(?<=\(x = )\d+|(?<=(?:Set|rom|ode|nce| of| by) #)\d+|(?<=CYCLE )\d+|(?<=old epoch )\d+")
# Units that repeat tests a random number of times.
COUNTED_ONCE = ("integration/psync2", "integration/psync2-reg", "unit/cluster/failover")
# Script debugging is unsupported. This code is outside any test, so the skip file cannot exclude
# it.
SCRIPT_DEBUG_CODE = re.compile(r"^    r script debug sync\n(    r eval .*\n)*", re.MULTILINE)
# New files are closed to other users, whatever the umask. With Tclx, this assertion runs outside any test.
FILE_MODE_CODE = re.compile(r"^    assert_equal \[file attributes \$dump_path -permissions\] .*\n", re.MULTILINE)
VERDICT = re.compile(r"^\[(ok|err|skip|ignore|exception|TIMEOUT)\]: ?(.*)$")


@dataclass
class Outcome:
    """The results of one unit. Test names can repeat, so passes are counted per name."""

    passed: dict[str, int] = field(default_factory=dict)
    failed: dict[str, str] = field(default_factory=dict)
    skipped: int = 0  # by `tcl-skips.txt`
    broken: str = ""  # why the unit did not complete
    seconds: float = 0.0


def read_outcome(output: str, unit: str) -> Outcome:
    """Parses the suite's output: one line per test, and after a failure the lines that explain it."""
    passed: Counter[str] = Counter()
    outcome, failing = Outcome(), None
    ended = False
    for line in output.splitlines():
        if line.strip() == "The End":
            ended = True
            break
        match = VERDICT.match(line)
        if not match:
            if failing is not None and not re.match(r"^\[[^\]]*\]: ", line):
                outcome.failed[failing] += "\n" + line
            else:
                failing = None
            continue
        verdict, message = match.group(1), RANDOM_NUMBERS.sub("N", match.group(2))
        failing = None
        if verdict == "ok":
            passed[re.sub(r" \(\d+ ms\)$", "", message)] += 1
        elif verdict == "err":
            failing = message.removesuffix(f" in tests/{unit}.tcl")
            outcome.failed[failing] = ""
        elif verdict == "skip":
            outcome.skipped += 1
        elif verdict != "ignore":  # "ignore" means that the test's tags were not selected
            outcome.broken = message
    if not ended:
        outcome.broken = outcome.broken or "the suite ended early"
    outcome.passed = dict.fromkeys(passed, 1) if unit in COUNTED_ONCE else dict(passed)
    return outcome


class Suite:
    """Runs the test units of a Valkey checkout."""

    def __init__(self, checkout: Path, log_dir: Path, seconds_max: int, first_port: int):
        self.checkout, self.log_dir, self.seconds_max, self.first_port = checkout, log_dir, seconds_max, first_port
        self.tclsh = topology.which("tclsh") or topology.which("tclsh8.6")
        if self.tclsh is None:
            sys.exit("tclsh not found")
        if not (checkout / "tests" / "test_helper.tcl").is_file():
            sys.exit(f"{checkout} is not a Valkey checkout")

    def units(self) -> list[str]:
        """Returns all units except moduleapi, sentinel and the legacy cluster tests, which need other
        programs."""
        tests = self.checkout / "tests"
        return [str(path.relative_to(tests).with_suffix(""))
                for directory in ("unit/type", "unit", "integration", "unit/cluster")
                for path in sorted((tests / directory).glob("*.tcl"))]

    def prepare(self, directory: Path, server: Path | None) -> None:
        """Copies the tests and links the binaries to the paths that the tests expect."""
        shutil.copytree(self.checkout / "tests", directory / "tests", ignore=shutil.ignore_patterns("tmp", "modules"))
        (directory / "tests" / "tmp").mkdir()
        scripting = directory / "tests" / "unit" / "scripting.tcl"
        scripting.write_bytes(SCRIPT_DEBUG_CODE.sub("", scripting.read_text("latin-1")).encode("latin-1"))
        rdb = directory / "tests" / "integration" / "rdb.tcl"
        rdb.write_bytes(FILE_MODE_CODE.sub("", rdb.read_text("latin-1")).encode("latin-1"))
        (directory / "src").mkdir()
        if server is not None:
            for name in ("valkey-server", "valkey-check-aof", "valkey-check-rdb"):
                (directory / "src" / name).symlink_to(server)
        for name in ("cli", "benchmark"):
            tool = topology.which(f"valkey-{name}") or topology.which(f"redis-{name}")
            if tool is not None:
                (directory / "src" / f"valkey-{name}").symlink_to(tool)

    def run(self, unit: str, job: int, server: Path | None, address: str) -> Outcome:
        with tempfile.TemporaryDirectory(prefix="tcl-") as name:
            directory = Path(name)
            self.prepare(directory, server)
            # With `--durable`, an exception fails one test instead of aborting the run.
            command = [self.tclsh, "tests/test_helper.tcl", "--single", unit, "--clients", "1", "--durable",
                       "--timeout", str(SILENT_SECONDS_MAX), "--skipfile", str(SKIPS), "--baseport", str(self.first_port + job * PORTS_PER_JOB), "--portcount", str(PORTS_PER_JOB - 50)]
            # The suite expects Valkey's identity. A test's own overrides take precedence.
            command += ["--config", "extended-redis-compatibility", "no"]
            if address:
                host, _, port = address.rpartition(":")
                command += ["--host", host, "--port", port]
            log = self.log_dir / f"{unit.replace('/', '-')}.log"
            started = time.monotonic()
            timed_out = self.run_bounded(command, directory, log)
            outcome = read_outcome(log.read_text(errors="replace"), unit)
            outcome.seconds = round(time.monotonic() - started, 1)
            if timed_out:
                outcome.broken = f"timed out after {self.seconds_max} s"
            return outcome

    def run_bounded(self, command: list[str], directory: Path, log: Path) -> bool:
        """Runs the suite, then kills its process group, including its servers. Returns True on timeout."""
        with log.open("wb") as out:
            suite = subprocess.Popen(command, cwd=directory, stdin=subprocess.DEVNULL, stdout=out,
                                     stderr=subprocess.STDOUT, start_new_session=True,
                                     env={**os.environ, "TERM": "dumb"})
            try:
                suite.wait(self.seconds_max)
                return False
            except subprocess.TimeoutExpired:
                return True
            finally:
                try:
                    os.killpg(suite.pid, signal.SIGKILL)
                except ProcessLookupError:
                    pass
                suite.wait()


def is_skipped(name: str, skips: list[str]) -> bool:
    """Returns True if `tcl-skips.txt` lists the test. Cached reference results may predate the entry."""
    return any(re.search(skip[1:], name) if skip.startswith("/") else skip == name for skip in skips)


def reference_outcome(suite: Suite, cache: Path, unit: str, job: int, server: Path) -> Outcome:
    """Returns the reference's results, from the cache if the same binary has completed the same unit."""
    state = hashlib.sha256(server.read_bytes() + (suite.checkout / "tests" / f"{unit}.tcl").read_bytes() + RANDOM_NUMBERS.pattern.encode())
    cache_file = cache / f"{unit.replace('/', '-')}-{state.hexdigest()[:16]}.json"
    if cache_file.exists():
        return Outcome(**json.loads(cache_file.read_text()))
    outcome = suite.run(unit, job, server, "")
    if not outcome.broken:
        cache_file.write_text(json.dumps(asdict(outcome)))
    return outcome


@dataclass
class Row:
    """One unit's row in the results table."""

    unit: str
    reference: int
    candidate: int
    missing: list[str]
    skipped: int
    seconds: float

    @staticmethod
    def compare(unit: str, candidate: Outcome, reference: Outcome) -> "Row":
        both = {name: min(count, candidate.passed.get(name, 0)) for name, count in reference.passed.items()}
        missing = [name for name, count in reference.passed.items() if both[name] < count]
        return Row(unit, sum(reference.passed.values()), sum(both.values()), missing, candidate.skipped, candidate.seconds)


def print_table(rows: list[Row]) -> None:
    print("| Unit | Passed by Valkey 9.1.2 | Also passed by Tsubame | Skipped |\n| --- | --- | --- | --- |")
    for row in rows:
        print(f"| {row.unit.removeprefix('unit/')} | {row.reference} | {row.candidate} | {row.skipped or ''} |")
    total = (sum(getattr(row, name) for row in rows) for name in ("reference", "candidate", "skipped"))
    print("| Total | {} | {} | {} |".format(*total))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--suite", type=Path, required=True, help="a checkout of Valkey")
    parser.add_argument("--candidate", type=Path, help="the server under test")
    parser.add_argument("--address", default="", help="HOST:PORT of a running server to test")
    parser.add_argument("--reference", type=Path, required=True, help="the Valkey server to compare it with")
    parser.add_argument("--units", default="", help="comma-separated unit names, e.g. type/zset,expire (default: all)")
    parser.add_argument("--jobs", type=int, default=2, help="number of units to run in parallel")
    parser.add_argument("--seconds", type=int, default=900, help="timeout per unit")
    parser.add_argument("--first-port", type=int, default=21_111, help="concurrent runs need different port ranges")
    parser.add_argument("--table", action="store_true", help="print the results table")
    default_cache = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "tsubame-tests"
    parser.add_argument("--cache", type=Path, default=Path(os.environ.get("TSUBAME_TEST_CACHE", default_cache)))
    options = parser.parse_args()
    if bool(options.candidate) == bool(options.address):
        parser.error("either --candidate or --address is required")
    if options.address:
        options.jobs = 1  # all units use the same database

    cache = options.cache / "tcl"
    logs = {name: cache / name for name in ("candidate", "reference")}
    for directory in logs.values():
        directory.mkdir(parents=True, exist_ok=True)
    suites = {name: Suite(options.suite.resolve(), directory, options.seconds, options.first_port) for name, directory in logs.items()}
    skips = [line for line in SKIPS.read_text().splitlines() if line and not line.startswith("#")]
    units = suites["candidate"].units()
    if options.units:
        wanted = [name if name.startswith(("unit/", "integration/")) else f"unit/{name}" for name in options.units.split(",")]
        if unknown := set(wanted) - set(units):
            parser.error(f"no such unit: {', '.join(sorted(unknown))}")
        units = wanted
    else:
        units = [unit for unit in units if unit not in skips]
    free_jobs = list(range(options.jobs))

    def run_unit(unit: str) -> Row:
        job = free_jobs.pop()
        try:
            reference = reference_outcome(suites["reference"], cache, unit, job, options.reference.resolve())
            reference.passed = {name: n for name, n in reference.passed.items() if not is_skipped(name, skips)}
            server = options.candidate.resolve() if options.candidate else None
            candidate = suites["candidate"].run(unit, job, server, options.address)
        finally:
            free_jobs.append(job)
        row = Row.compare(unit, candidate, reference)
        report = [f"{'FAILED' if row.missing or candidate.broken else 'ok':<7} {unit}: "
                  f"{row.candidate} of {row.reference} tests  {row.seconds} s"]
        report += [f"        {side} {outcome.broken}" for side, outcome in
                   (("candidate:", candidate), ("reference:", reference)) if outcome.broken]
        for name in row.missing:
            reason = candidate.failed.get(name, "\n(did not run)").strip().splitlines()[:1]
            report.append(f"        {name}: {' '.join(reason)[:300]}")
        print("\n".join(report), flush=True)
        return row

    with concurrent.futures.ThreadPoolExecutor(options.jobs) as pool:
        rows = list(pool.map(run_unit, units))
    if options.table:
        print_table(rows)
    passed, failed = sum(row.candidate for row in rows), sum(row.reference - row.candidate for row in rows)
    print(f"{passed} passed, {failed} failed, {sum(row.skipped for row in rows)} skipped; logs in {logs['candidate']}")
    return 1 if failed or not passed else 0


if __name__ == "__main__":
    sys.exit(main())
