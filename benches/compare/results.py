"""Stores the raw samples as JSON.

    {"runs":   {RUN: {"details": {LABEL: TEXT}, "skipped": [NAME], "failed": [NAME]}},
     "suites": {SUITE: {CELL: {"run": RUN, "servers": {SERVER: {METRIC: [SAMPLE]}}}}}}

A run is named by its start time. It replaces only the cells that it measures. The samples with
the same index in a cell are from the same round.
"""

import json
import re
from datetime import datetime, timezone
from pathlib import Path


class Results:
    def __init__(self, path: Path):
        self.path = path
        stored = json.loads(path.read_bytes()) if path.exists() else {"runs": {}, "suites": {}}
        self.runs, self.suites = stored["runs"], stored["suites"]
        self.run_name, self.run = None, None

    def start_run(self, details: dict[str, str]) -> None:
        self.run_name = datetime.now(timezone.utc).strftime("%Y-%m-%d %H:%M:%S UTC")
        self.run = self.runs[self.run_name] = {"details": details, "skipped": [], "failed": []}

    def add_skipped(self, what: str) -> None:
        print(f"skipped: {what}", flush=True)
        self.run["skipped"].append(what)

    def add_failure(self, what: str) -> None:
        self.run["failed"].append(what)

    def add_cell(self, suite: str, cell: str, samples: dict[str, list[dict[str, float]]]) -> dict:
        servers = by_metric(samples)
        self.suites.setdefault(suite, {})[cell] = {"run": self.run_name, "servers": servers}
        return servers

    def drop_older_cells(self, suite: str) -> None:
        cells = self.suites.get(suite, {})
        self.suites[suite] = {name: c for name, c in cells.items() if c["run"] == self.run_name}

    def cells(self, suite: str) -> dict[str, dict]:
        """Returns the samples of each cell, by server and metric."""
        return {name: cell["servers"] for name, cell in self.suites.get(suite, {}).items()}

    def origin(self, suite: str, cell: str) -> str:
        """Returns the date and the commit of the run that measured a cell."""
        name = self.suites[suite][cell]["run"]
        return f"{name.split()[0]} at {self.runs[name]['details']['Tsubame build'].split()[-1]}"

    def save(self) -> None:
        used = {cell["run"] for cells in self.suites.values() for cell in cells.values()}
        self.runs = {name: run for name, run in self.runs.items() if name in used | {self.run_name}}
        text = json.dumps({"runs": self.runs, "suites": self.suites}, indent=1, ensure_ascii=False)
        # Put each list of samples on one line.
        text = re.sub(r"\[\n[-+\d\s.,e]+\]", lambda samples: str(json.loads(samples[0])), text)
        self.path.parent.mkdir(parents=True, exist_ok=True)
        # An interruption must not leave a partial file.
        temporary = self.path.with_suffix(".tmp")
        temporary.write_text(text + "\n", encoding="utf-8")
        temporary.replace(self.path)


def by_metric(samples: dict[str, list[dict[str, float]]]) -> dict[str, dict[str, list[float]]]:
    """Converts the rounds of each server to the stored form."""
    return {name: {key: [float(f"{sample[key]:.5g}") for sample in rounds] for key in rounds[0]}
            for name, rounds in samples.items()}
