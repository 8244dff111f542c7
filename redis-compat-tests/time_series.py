#!/usr/bin/env python3
"""Sends the same random time series commands to Tsubame and Redis Stack, and compares the replies.

    redis-compat-tests/time_series.py TSUBAME_PORT STACK_PORT [FIRST_SEED [SEEDS]]

Both servers must be running, and are flushed. Series also cross between them with DUMP and RESTORE.
The commands avoid the differences that docs/compatibility.md lists.
"""

import math
import random
import socket
import sys

AGGREGATORS = "min max sum avg count first last range std.p std.s var.p var.s twa".split()
# The reducer `count` of only NaN values is 0, as in Redis 8.8.
REDUCERS = [name for name in AGGREGATORS if name not in ("first", "last", "twa", "count")]
POLICIES = "block first last min max sum".split()
# The fields of TS.INFO that depend on the layout in memory.
LAYOUT_FIELDS = ("+memoryUsage", "+chunkCount", "+totalSamples")
PLAIN, SOURCES, DESTINATIONS = ["a", "b", "c"], ["s1", "s2"], ["d1", "d2", "d3"]


class Connection:
    def __init__(self, port, protocol):
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=60)
        self.input = self.socket.makefile("rb")
        self.call("HELLO", protocol)
        self.call("FLUSHALL")

    def call(self, *args):
        args = [arg if isinstance(arg, bytes) else str(arg).encode() for arg in args]
        parts = b"".join(b"$%d\r\n%s\r\n" % (len(arg), arg) for arg in args)
        self.socket.sendall(b"*%d\r\n%s" % (len(args), parts))
        return self.read()

    def read(self):
        line = self.input.readline()
        if not line:
            raise ConnectionError(f"{self.socket.getpeername()} closed the connection")
        kind, rest = line[:1], line[1:-2]
        if kind == b"$" and rest != b"-1":
            return self.input.read(int(rest) + 2)[:-2]
        if kind in b"*~%":
            return [kind] + [self.read() for _ in range(int(rest) * (2 if kind == b"%" else 1))]
        return line[:-2].decode()


def is_same(ours, theirs, tolerance):
    if isinstance(ours, list) and isinstance(theirs, list):
        pairs = zip(ours, theirs, [None] + ours)
        return len(ours) == len(theirs) and all(
            name in LAYOUT_FIELDS or is_same(a, b, tolerance) for a, b, name in pairs
        )
    # TS.INFO reports the default duplicate policy, as in Redis 8.
    if ours == "+block" and theirs in ("$-1", "_"):
        return True
    if ours == theirs or not (isinstance(ours, str) and isinstance(theirs, str)):
        return ours == theirs
    try:
        a, b = float(ours[1:]), float(theirs[1:])
    except ValueError:
        return False
    # Equal numbers must also have the same text.
    is_close = a != b and math.isclose(a, b, rel_tol=tolerance, abs_tol=tolerance)
    return ours[0] == theirs[0] != ":" and is_close


class Commands:
    """Generates commands. Only the series in PLAIN have a retention period or lose their end."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.now, self.times = 1000, {}
        self.has_twa_rules = self.chance(0.3)

    def chance(self, probability):
        return self.random.random() < probability

    def maybe(self, probability, *args):
        return list(args) if self.chance(probability) else []

    def pick(self, *lists):
        return self.random.choice([item for items in lists for item in items])

    def value(self):
        return self.pick([self.random.randint(-9, 9), round(self.random.uniform(-99, 99), 2)])

    def time(self):
        return self.random.randint(900, self.now + 30)

    def closed_time(self, key):
        """Returns the timestamp of a sample whose bucket is closed in every rule, if any."""
        times = self.times.get(key, []) if key in SOURCES else []
        return max((time for time in times if time + 100 <= times[-1]), default=None)

    def sample(self, key):
        if self.chance(0.25) and key not in SOURCES:
            return [key, self.random.randint(1000, self.now), self.value()]
        # In Redis Stack, a late sample leaves the next bucket of a twa rule stale. It also leaves
        # the last timestamp of a destination stale if it creates that bucket.
        if self.chance(0.25) and (closed := self.closed_time(key)) and not self.has_twa_rules:
            times = [self.random.randint(1000, closed), self.times[key][-1]]
            return [key, self.pick(times), self.value()]
        self.now += self.pick([1, 1, 2, 3, 5, 8, 40])
        self.times.setdefault(key, []).append(self.now)
        return [key, self.now, self.value()]

    def settings(self):
        labels = [[name, self.pick("xyz")] for name in "lmn" if self.chance(0.7)]
        policy = self.maybe(0.7, "DUPLICATE_POLICY", self.pick(POLICIES))
        return policy + self.maybe(0.8, "LABELS", *sum(labels, []))

    def setup(self):
        for key in PLAIN + SOURCES + DESTINATIONS:
            options = self.maybe(0.3, "ENCODING", "UNCOMPRESSED")
            # Redis Stack can lose a sample after TS.ALTER has lowered the chunk size.
            options += self.maybe(0.7, "CHUNK_SIZE", self.pick([128, 256, 4096]))
            if key in PLAIN:
                options += self.maybe(0.2, "IGNORE", 4, 20)
            yield ["TS.CREATE", key, *options, *self.settings()]
        yield ["TS.CREATE", "r", "RETENTION", self.pick([30, 300]), "CHUNK_SIZE", 128]
        for key in DESTINATIONS:
            aggregator = self.pick(AGGREGATORS if self.has_twa_rules else AGGREGATORS[:-1])
            buckets = [self.pick([5, 20, 100]), *self.maybe(0.5, self.random.randint(0, 200))]
            yield ["TS.CREATERULE", self.pick(SOURCES), key, "AGGREGATION", aggregator, *buckets]

    def query(self, is_reverse):
        bounds = sorted([self.time(), self.time()])
        args = [self.pick([bounds[0], "-"]), self.pick([bounds[1], "+"])]
        args += self.maybe(0 if is_reverse else 0.3, "LATEST")
        args += self.maybe(0.3, "COUNT", self.random.randint(1, 9))
        excluded = ("first", "last", "twa") if is_reverse else ()
        aggregator = self.pick([name for name in AGGREGATORS if name not in excluded])
        if aggregator == "twa":
            args = [arg for arg in args if arg != "LATEST"]
        else:
            args += self.maybe(0.2, "FILTER_BY_VALUE", *sorted([self.value(), self.value()]))
            args += self.maybe(0.1, "FILTER_BY_TS", *[self.time() for _ in range(60)])
        if self.chance(0.7):
            args += self.maybe(0.4, "ALIGN", self.pick(["start", "end", "-", "+", self.time()]))
            args += ["AGGREGATION", aggregator, self.pick([1, 7, 25, 300])]
            args += self.maybe(0.3, "BUCKETTIMESTAMP", self.pick("-+~"))
            is_reliable = not is_reverse and (aggregator != "twa" or args[:2] == ["-", "+"])
            args += self.maybe(0.4 if is_reliable else 0, "EMPTY")
        return args

    def filter(self):
        shapes = ["{}=x", "{}=y", "{}=(x,z)", "{}!=y", "{}!=(x,y)", "{}=", "{}!="]
        count = self.random.randint(1, 3)
        return [self.pick(shapes[:3] * 2, shapes).format(self.pick("lmn")) for _ in range(count)]

    def shown_labels(self):
        return self.pick([[], ["WITHLABELS"], ["SELECTED_LABELS", "l", "q"]])

    def multi_range(self):
        is_reverse = self.chance(0.3)
        group = self.maybe(0.4, "GROUPBY", self.pick("lmn"), "REDUCE", self.pick(REDUCERS))
        name = "TS.MREVRANGE" if is_reverse else "TS.MRANGE"
        query = self.query(is_reverse)
        return [name, *query, *self.shown_labels(), "FILTER", *self.filter(), *group]

    def delete_from_source(self, start):
        # Avoids defects of Redis Stack.
        key = self.pick(SOURCES)
        end = 0 if self.has_twa_rules else (self.closed_time(key) or 100) - 100
        return ["TS.DEL", key, start, min(end, start + 60)] if start <= end else ["PING"]

    def next(self):
        written, key = PLAIN + SOURCES + ["r"], self.pick(PLAIN, SOURCES, DESTINATIONS, ["r"])
        policy = self.maybe(0.2, "ON_DUPLICATE", self.pick(POLICIES))
        start = self.time()
        makers = [
            (30, lambda: ["TS.ADD", *self.sample(self.pick(written)), *policy]),
            (20, lambda: sum([self.sample(self.pick(written)) for _ in range(9)], ["TS.MADD"])),
            (4, lambda: [self.pick(["TS.INCRBY", "TS.DECRBY"]), self.pick(PLAIN), self.value(),
                         "TIMESTAMP", self.now]),
            (2, lambda: ["TS.DEL", self.pick(PLAIN), start, start + self.random.randint(0, 200)]),
            (1, lambda: ["TS.ALTER", key, *self.settings()]),
            (3, lambda: ["TS.GET", key, *self.maybe(0.5, "LATEST")]),
            (3, lambda: ["TS.INFO", key]),
            (15, lambda: ["TS.RANGE", key, *self.query(False)]),
            (6, lambda: ["TS.REVRANGE", key, *self.query(True)]),
            (2, lambda: ["TS.QUERYINDEX", *self.filter()]),
            (3, lambda: ["TS.MGET", *self.maybe(0.5, "LATEST"), *self.shown_labels(), "FILTER",
                         *self.filter()]),
            (6, self.multi_range),
            (1, lambda: ["SWAP", self.pick(PLAIN, ["r"])]),
            (1, lambda: self.delete_from_source(start)),
        ]  # fmt: skip
        weights, makers = zip(*makers)
        return self.random.choices(makers, weights)[0]()


def run_seed(seed, ports):
    """Returns a description of the first difference, or None."""
    ours, theirs = (Connection(port, 2 + seed % 2) for port in ports)
    commands, history = Commands(seed), []
    for command in [*commands.setup(), *(commands.next() for _ in range(400))]:
        if command[0] == "SWAP":
            # Redis Stack accepts only its own RDB version, so the footer of a payload is replaced.
            key = command[1]
            payloads = [with_footer(server.call("DUMP", key)) for server in (theirs, ours)]
            for server, payload in zip((ours, theirs), payloads):
                server.call("DEL", key)
                assert server.call("RESTORE", key, 0, payload) == "+OK", f"seed {seed}: {server}"
            command = ["TS.RANGE", key, "-", "+"]
        history.append(" ".join(map(str, command)))
        replies = ours.call(*command), theirs.call(*command)
        if not is_same(*replies, tolerance=1e-5):
            return "\n".join([*history, f"Tsubame: {replies[0]}", f"Stack:   {replies[1]}"])
    return None


def with_footer(payload):
    """Returns a DUMP payload with RDB version 10 and a new CRC-64."""
    body, crc = payload[:-10] + b"\x0a\x00", 0
    for byte in body:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x95AC9329AC4BC9B5 if crc & 1 else 0)
    return body + crc.to_bytes(8, "little")


def main():
    ports, numbers = map(int, sys.argv[1:3]), [int(arg) for arg in sys.argv[3:]]
    ports, (first, count) = list(ports), numbers + [0, 100][len(numbers) :]
    for seed in range(first, first + count):
        if difference := run_seed(seed, ports):
            sys.exit(f"{difference}\nseed {seed} differs")
    print(f"{count} seeds of 400 commands agree")


if __name__ == "__main__":
    main()
