"""Enforces the time limit of a run, even if a server or a load generator hangs."""

import math
import signal
import time
from contextlib import contextmanager

_end = math.inf


class OutOfTime(Exception):
    """The run has reached its time limit."""


@contextmanager
def enforced(seconds: float | None):
    """Raises `OutOfTime` in the main thread after `seconds`, unless that is None."""
    def interrupt(*_):
        raise OutOfTime

    global _end
    if seconds:
        _end = time.monotonic() + seconds
        signal.signal(signal.SIGALRM, interrupt)
        signal.setitimer(signal.ITIMER_REAL, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        _end = math.inf


def seconds_left() -> float:
    return _end - time.monotonic()


def limit(timeout: float) -> float:
    """Shortens a timeout that `OutOfTime` cannot interrupt: in another thread, or in a cleanup."""
    return max(0, min(timeout, seconds_left() + 1))
