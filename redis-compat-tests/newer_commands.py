#!/usr/bin/env python3
"""Runs the tests of redis-py for commands that are newer than Redis 8.8, in RESP2 and RESP3.

redis-py skips them for the version that Tsubame reports. This file is therefore also a pytest plugin, which
overrides that version and selects the tests. The source package is downloaded into the cache.

usage: newer_commands.py --server SERVER [--only NAME[,NAME]]
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import xml.etree.ElementTree as ElementTree
from pathlib import Path

import topology
from run import CANDIDATE_OPTIONS, HERE, default_cache

# For each file, the commands as they are spelled in the names of its tests. `name` selects `test_name` and
# `test_name_*`. A name that selects nothing is an error.
COMMANDS = {
    "test_commands.py": [
        "bitrangeintarray", "bless",
        "saddex", "sexpire", "sexpireat", "sexpiretime", "spersist", "spexpire", "spexpireat", "sttl",
        "set_member",
        "lmovem", "blmovem",
        "sdiffcard", "sunioncard",
        "zmove", "bzmove", "zmovemember",
    ],
    "test_search.py": ["aliaslist"],
    "test_timeseries.py": [
        "mrange_exclude_empty", "mrevrange_exclude_empty",
        "nrange", "nrevrange",
        "query_labels", "query_label_values",
        "read",
    ],
}
# The selected tests that need a missing feature.
EXCLUDED = {"test_bitrangeintarray_native_bitmap": "there is no native bitmap type"}

REDIS_PY = "8.2.1"
REDIS_PY_SHA256 = "5006c60d5f9d2e907cd8e6c6c86353cac4e98373a3325f12bbfca8d160c5f9c7"
PACKAGES = ["pytest==9.2.0", "pytest-timeout==2.4.0", "numpy==2.4.6"]
SERVER_VERSION = "8.12.0"


def pytest_addoption(parser) -> None:
    parser.addoption("--commands")


def pytest_collection(session) -> None:
    """The tests compare the version when they are imported, which follows this hook."""
    session.config.REDIS_INFO["version"] = SERVER_VERSION


def pytest_collection_modifyitems(config, items) -> None:
    import pytest

    def selects(name: str, item) -> bool:
        return name in COMMANDS[item.path.name] and f"{item.originalname}_".startswith(f"test_{name}_")

    names = config.getoption("--commands").split(",")
    items[:] = [it for it in items if it.originalname not in EXCLUDED and any(selects(name, it) for name in names)]
    if unused := [name for name in names if not any(selects(name, item) for item in items)]:
        raise pytest.UsageError(f"no test for {', '.join(unused)}")


def install(directory: Path) -> None:
    """Unpacks the source package into `directory`, and creates a virtual environment there."""
    stamp, state = directory / ".installed", " ".join([REDIS_PY_SHA256, *PACKAGES])
    if stamp.exists() and stamp.read_text() == state:
        return
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "source.txt").write_text(f"redis=={REDIS_PY} --hash=sha256:{REDIS_PY_SHA256}\n")
    pip = ["venv/bin/python", "-m", "pip", "--quiet", "--disable-pip-version-check"]
    for step in (
        [sys.executable, "-m", "venv", "venv"],
        [*pip, "install", "--no-compile", *PACKAGES],
        [*pip, "download", "--no-deps", "--no-binary", "redis", "--requirement", "source.txt"],
        ["tar", "--extract", "--strip-components", "1", "--file", f"redis-{REDIS_PY}.tar.gz"],
    ):
        subprocess.run(step, cwd=directory, stdin=subprocess.DEVNULL, timeout=900, check=True)
    stamp.write_text(state)


def run_tests(directory: Path, binary: Path, names: list[str], protocol: int) -> tuple[int, int]:
    """Returns the numbers of passed and failed tests. A skipped test counts as failed."""
    server = topology.Server(binary, *CANDIDATE_OPTIONS)
    try:
        url, report = f"redis://{server.host}:{server.port}/0", server.directory / "report.xml"
        files = [f"tests/{file}" for file, commands in COMMANDS.items() if set(commands) & set(names)]
        done = subprocess.run(
            ["venv/bin/python", "-m", "pytest", "-p", Path(__file__).stem, *files, "--quiet", "--tb=short", "-rs",
             "--disable-warnings", f"--commands={','.join(names)}", f"--protocol={protocol}", f"--redis-url={url}",
             f"--redis-mod-url={url}", f"--junit-xml={report}"],
            cwd=directory, stdin=subprocess.DEVNULL, timeout=900, env={**os.environ, "PYTHONPATH": str(HERE)})
        if server.has_exited():
            print(f"the server has exited; end of its log:\n{server.tail()}")
        cases = list(ElementTree.parse(report).iter("testcase")) if report.exists() else []
        failed = sum(any(child.tag in ("failure", "error", "skipped") for child in case) for case in cases)
        return len(cases) - failed, max(failed, int(done.returncode != 0))
    finally:
        server.stop()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--server", type=Path, required=True)
    parser.add_argument("--only", help="names from COMMANDS, separated by commas")
    parser.add_argument("--cache", type=Path, default=default_cache())
    options = parser.parse_args()
    known = [name for commands in COMMANDS.values() for name in commands]
    names = options.only.split(",") if options.only else known
    if unknown := set(names) - set(known):
        parser.error(f"not in COMMANDS: {', '.join(sorted(unknown))}")
    directory = options.cache / f"redis-py-{REDIS_PY}"
    install(directory)
    counts = [run_tests(directory, options.server.resolve(), names, protocol) for protocol in (2, 3)]
    passed, failed = map(sum, zip(*counts))
    print(f"{passed} passed, {failed} failed, 0 skipped")
    return 1 if failed or not passed else 0


if __name__ == "__main__":
    sys.exit(main())
