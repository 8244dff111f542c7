"""The declaration of a suite."""

from collections.abc import Callable
from dataclasses import dataclass

from ..session import Session


@dataclass(frozen=True)
class Suite:
    title: str
    # The paragraph that precedes the suite's tables in the report.
    description: str
    run: Callable[[Session], None]
    uses_tsubame_bench: bool = False
    # Whether the servers are compared with the first one, instead of Tsubame with its peers.
    is_sweep: bool = False
