"""The implementation of `scripts/bench`.

`cli` reads the options, and `tools` builds or installs the programs. Each module of `suites`
starts servers (`server`), sends them a load (`generators`, `resp`) and records cells in a
`session`. `results` stores the samples as JSON. `report` generates the documents from that JSON
alone. `inference` separates differences from noise, and `deadline` limits the duration of a run.

A *cell* is one workload. It holds, for each server and metric, one sample per round.
"""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TSUBAME = "Tsubame"
# These columns are upper bounds and not peers, so a ratio below 1 is not listed as a loss.
BOUNDS = "fio", "Without a tier", "Tsubame, asynchronous", "Without a feed"
FIO, UNTIERED, ASYNC, NO_FEED = BOUNDS


class BenchError(Exception):
    """A server or a tool failed."""
