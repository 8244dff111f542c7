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
                r"|^RustClientError: (maybe_executed|timeout|topology|unavailable):"
                # ioredis repeats a request whose reply was lost, and the job is already finished.
                # If the lock was lost instead, the attempt runs twice, which jobs.py detects.
                r"|Missing (lock|key) for job \S+ moveToFinished")
DEMOTED = r"^ReadOnlyError|READONLY|UNBLOCKED"
# ioredis reports the last one whenever it reaches the end of its list, even if none has failed.
NO_PRIMARY = r"^Master(NotFound|Down)Error|MASTERDOWN|NOREPLICAS|All sentinels are unreachable"
# The last two are the words of redis-py and ioredis for nodes that redirect to each other.
TRY_AGAIN = r"^TryAgainError|TTL exhausted|Too many Cluster redirections.* MOVED"
CLUSTER_DOWN = (r"^ClusterDownError|CLUSTERDOWN|Too many Cluster redirections|refresh slots cache"
                r"|^RustClientError: (slot_not_covered|too_many_redirects):")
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
        # A flush and its restore, after which a change feed has a gap.
        self.uncaptured = Periods()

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


class FeedCopy:
    """The keys of one writer, rebuilt from a change feed.

    A string, or the field `last` of a hash, has the value that `write` provides. Strings are
    removed only by expiry, and hashes only by `DEL`.
    """

    EVENTS = ("set", "string"), ("expired", "string"), ("hset", "hash"), ("del", "hash")

    def __init__(self, promises: Promises, is_cluster: bool):
        self.promises, self.is_cluster = promises, is_cluster
        self.values: dict[str, dict | str] = {}
        # The Unix time at which each string expires.
        self.expiries: dict[str, float] = {}
        # Each value that was sent, with the number of its write.
        self.writes: dict[str, tuple[Message, int]] = {}
        # The values of acknowledged, durable writes that have not arrived yet.
        self.awaited: set[str] = set()
        # For each key, the number of the last write that has arrived.
        self.arrived: dict[str, int] = {}
        # For each key, the number of the last write that a failover may have lost. Its entry can
        # arrive nevertheless, so the copy can differ until a later write arrives.
        self.doubtful: dict[str, int] = {}
        # The keys whose expiry may have been lost, and can then happen again.
        self.may_expire_again: set[str] = set()
        # The stream ID and the fields of the first entry with each `id`.
        self.entries: dict[str, tuple] = {}

    @contextmanager
    def write(self, key: str, text: str):
        """Provides a new value, which the block must write."""
        start, number = time.time(), len(self.writes) + 1
        value = Message(f"{key} {number} {text}")
        self.writes[value] = value, number
        with self.change(key):
            yield value
        if self.promises.is_durable(start):
            self.awaited.add(value)

    @contextmanager
    def change(self, key: str):
        start = time.time()
        try:
            yield
        finally:
            if not self.promises.is_durable(start):
                self.doubtful[key] = len(self.writes)

    def apply(self, entry: bytes, fields: dict[str, str]) -> None:
        """Takes an entry of the stream. A consumer can read the same one again."""
        # Undoing a flush brings back the keys that the copy has.
        if "restore" in (fields.get("event"), fields.get("reason")):
            require(self.promises.uncaptured.any_since(int(fields["time"]) / 1000),
                    f"entry {entry} with {fields} does not come from a restore")
            return
        require((fields.get("event"), fields.get("type")) in self.EVENTS,
                f"unexpected entry {entry}: {fields}")
        if first := self.entries.get(fields["id"]):
            require(first[1] == fields and (first[0] == entry or self.is_cluster),
                    f"entry {entry} with {fields} has the id of {first}")
            return
        self.entries[fields["id"]] = entry, fields
        hash_fields = {name[2:]: value for name, value in fields.items() if name.startswith("f:")}
        apply = self.store if fields["event"] in ("set", "hset") else self.remove
        apply(fields["key"], fields.get("value", hash_fields), fields)

    def store(self, key: str, value: dict | str, fields: dict[str, str]) -> None:
        text = value if isinstance(value, str) else value.get("last", "")
        require(text in self.writes and text.startswith(f"{key} "), f"nobody has written {fields}")
        message, number = self.writes[text]
        message.receive()
        require(number >= self.arrived.get(key, 0), f"{fields} arrived after a later write")
        self.values[key], self.arrived[key] = value, number
        if isinstance(value, str):
            require("expires" in fields, f"{fields} lacks the expiry time")
            self.expiries[key] = int(fields["expires"]) / 1000
        self.awaited.discard(text)
        if number > self.doubtful.get(key, math.inf):
            del self.doubtful[key]

    def remove(self, key: str, value: dict | str, fields: dict[str, str]) -> None:
        last, at = self.values.pop(key, None), int(fields["time"]) / 1000
        is_repeated = last is None and key in self.may_expire_again and value in self.writes
        require(value == last or is_repeated or key in self.doubtful,
                f"the last value was {last}, but the entry is {fields}")
        if fields["event"] == "expired":
            require(at >= self.expiries.get(key, 0), f"{fields} expired too early")
            if not self.promises.is_durable(at) or self.promises.uncaptured.any_since(at):
                self.may_expire_again.add(key)

    def agrees(self, key: str, value: dict | str | None) -> bool:
        """Returns whether the server may have this value once all entries have been applied."""
        expiry = self.expiries.get(key)
        is_uncaptured = (value is None and expiry is not None
                         and self.promises.uncaptured.any_since(expiry - EXPIRY_TOLERANCE_SECONDS))
        return value == self.values.get(key) or key in self.doubtful or is_uncaptured


def keeps_growing(samples: list[int], tolerance: float) -> bool:
    """Returns whether the minimum rises by more than `tolerance` in both later thirds."""
    third = len(samples) // 3
    first, second, last = map(min, (samples[:third], samples[third:-third], samples[-third:]))
    return min(second - first, last - second) > tolerance
