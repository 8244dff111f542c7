"""What a deployment promises to the applications. This module performs no I/O.

All times are Unix times, because the servers use that clock for expiry.
"""

import math
import re
import time
from contextlib import contextmanager
from dataclasses import dataclass

from . import require

# The errors that a task can explain, as the libraries report them.
DISCONNECTED = (r"^(ConnectionError|TimeoutError|BusyLoadingError|MessageLost|LockNotOwnedError)"
                r"|ECONNREFUSED|ECONNRESET|EPIPE|Connection is closed|socket disconnected|LOADING"
                r"|ALERT_DECODE_ERROR"
                # ioredis repeats a request whose reply was lost, and the job is already finished.
                # If the lock was lost instead, the attempt runs twice, which jobs.py detects.
                r"|Missing (lock|key) for job \S+ moveToFinished")
DEMOTED = r"^ReadOnlyError|READONLY|UNBLOCKED"
# ioredis reports the last one whenever it reaches the end of its list, even if none has failed.
NO_PRIMARY = r"^Master(NotFound|Down)Error|MASTERDOWN|NOREPLICAS|All sentinels are unreachable"
# The last two are the words of redis-py and ioredis for nodes that redirect to each other.
TRY_AGAIN = r"^TryAgainError|TTL exhausted|Too many Cluster redirections.* MOVED"
CLUSTER_DOWN = r"^ClusterDownError|CLUSTERDOWN|Too many Cluster redirections|refresh slots cache"
DISK_FULL = r"MISCONF"
# Expiry times are rounded, and an import converts them.
EXPIRY_TOLERANCE_SECONDS = 0.05


class Periods:
    """Periods of time. The last one can be in progress."""

    def __init__(self):
        self.last_end = -math.inf

    @contextmanager
    def open(self):
        self.last_end = math.inf
        yield
        self.last_end = time.time()

    def any_since(self, start: float) -> bool:
        return start <= self.last_end


class Promises:
    """The operator's exceptions to the rule that every request succeeds and takes effect once."""

    def __init__(self):
        self.errors: dict[str, Periods] = {}
        # Writes in these periods may not have reached the replica that replaces a killed primary.
        self.unreplicated = Periods()

    def allow(self, pattern: str):
        return self.errors.setdefault(pattern, Periods()).open()

    def explains(self, error: str, start: float) -> bool:
        return any(periods.any_since(start) and re.search(pattern, error)
                   for pattern, periods in self.errors.copy().items())

    def is_disrupted_since(self, start: float) -> bool:
        return any(periods.any_since(start) for pattern, periods in self.errors.copy().items()
                   if pattern != TRY_AGAIN)

    def is_durable(self, start: float) -> bool:
        """Returns whether a write that began at `start` and is now acknowledged must survive."""
        return not self.unreplicated.any_since(start)


@dataclass
class Version:
    value: object
    expiry_min: float = math.inf
    expiry_max: float = math.inf


class Model:
    """The values that the keys of one writer can have. None stands for a missing key."""

    def __init__(self, promises: Promises):
        self.promises = promises
        self.versions: dict[str, list[Version]] = {}

    @contextmanager
    def write(self, key: str, value, ttl: float = math.inf):
        """If the block raises an exception, the write may or may not have taken effect."""
        start = time.time()
        version = Version(value, start + ttl - EXPIRY_TOLERANCE_SECONDS)
        self.versions.setdefault(key, [Version(None)]).append(version)
        yield
        version.expiry_max = time.time() + ttl + EXPIRY_TOLERANCE_SECONDS
        if self.promises.is_durable(start):
            self.versions[key] = [version]

    def possible(self, key: str, start: float) -> list:
        """Returns the correct results of a read that began at `start` and has ended."""
        versions, now = self.versions.get(key, [Version(None)]), time.time()
        values = [version.value for version in versions if start <= version.expiry_max]
        return values + [None] * any(version.expiry_min <= now for version in versions)

    def check(self, key: str, read) -> None:
        start = time.time()
        value = read(key)
        possible = self.possible(key, start)
        require(value in possible, f"{key} is {value!r:.80}, but must be in {possible!r:.200}")

    def check_ttl(self, key: str, ttl: int, start: float) -> None:
        """Checks a TTL in seconds, rounded up, of a read that began at `start`. -2 is missing."""
        versions, now = self.versions.get(key, []), time.time()
        if ttl == -2:
            is_possible = None in self.possible(key, start)
        else:
            is_possible = ttl >= 0 and any(it.expiry_min - now <= ttl < it.expiry_max - start + 1
                                           for it in versions if start <= it.expiry_max)
        require(is_possible, f"{key} has the TTL {ttl} at {now}, but must be in {versions!r:.300}")


class Message(str):
    """An argument that counts how often redis-py sends it. Only a retry explains a duplicate."""

    sent = received = 0

    def encode(self, *args) -> bytes:
        self.sent += 1
        return super().encode(*args)

    def receive(self) -> None:
        self.received += 1
        require(self.received <= self.sent,
                f"{self!r:.40} was sent {self.sent} time(s), and received {self.received} times")


def keeps_growing(samples: list[int], tolerance: float) -> bool:
    """Returns whether the minimum rises by more than `tolerance` in both later thirds."""
    third = len(samples) // 3
    first, second, last = map(min, (samples[:third], samples[third:-third], samples[-third:]))
    return min(second - first, last - second) > tolerance
