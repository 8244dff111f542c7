"""Runs one workload on one server, and measures the server's CPU time."""

import re
import shlex
import time
from dataclasses import dataclass

from ... import TSUBAME, BenchError, resp
from ...server import Server
from . import values
from .workloads import Workload

# All keys have this hash tag in a cluster.
TAG = "{tag}"
END = b"end-of-the-batch\r\n"
ERROR = re.compile(rb"(?:^|\r\n)-([A-Z][A-Za-z]{2}[ -~]*)\r\n")
# Stands for `#i` in an encoded request. It has the length of the numbers that replace it.
REPETITION = "#iiiiiii"
REPETITIONS_MAX = 1000
BATCH_BYTES_MAX = 1 << 20
# The limit for the unmeasured part of a round.
SETUP_SECONDS = 0.01
# The clock of a thread that keeps running advances only at a tick of the scheduler. That is the
# likely cause if the server seems to have worked for less than this share of a round.
BUSY_SHARE_MIN, TICK_SECONDS = 0.1, 0.01
SMALL = 10


@dataclass(frozen=True)
class Point:
    """The parameters of a measurement."""

    elements: int
    inputs: int = 2
    # "alone", "MULTI" or "script".
    context: str = "alone"
    has_ttls: bool = False
    # The start of all key names. Points with the same prefix share their values.
    prefix: str = ""


class Target:
    """A server and the values that it has."""

    def __init__(self, server: Server):
        self.server, self.connection = server, server.connection
        self.loaded, self.repetition = set(), 10 ** (len(REPETITION) - 1)
        self.buffer = bytearray(1 << 20)

    def load(self, key: str, kind: str, elements: int, has_ttls: bool) -> None:
        if key in self.loaded:
            return
        fill = values.VALUES[kind]
        if has_ttls and kind == "hash":
            fill = values.HASH_WITH_TTLS
        elif has_ttls and kind == "set" and self.server.name == TSUBAME:
            fill = values.SET_WITH_TTLS
        resp.load([self.connection], map(resp.encode, fill(key, elements)))
        self.loaded.add(key)

    def send(self, requests: bytes) -> None:
        """Discards the replies. Only their start is searched for errors."""
        self.connection.send(requests + resp.encode(("ECHO", END[:-2])))
        head = tail = b""
        while not tail.endswith(END):
            if not (size := self.connection.socket.recv_into(self.buffer)):
                raise BenchError(f"{self.server.name} closed the connection")
            head = head or self.buffer[:min(size, 1000)]
            tail = tail[-len(END):] + self.buffer[max(0, size - len(END)):size]
        if error := ERROR.search(head):
            raise BenchError(f"{self.server.name}: {error[1].decode()}")

    def settled_cpu_seconds(self) -> float:
        """Waits until the server sleeps, because the clock of a running thread lags."""
        seconds = self.server.cpu_seconds()
        for _ in range(50):
            time.sleep(0.0001)
            before, seconds = seconds, self.server.cpu_seconds()
            if seconds == before:
                break
        return seconds


class Probe:
    def __init__(self, target: Target, workload: Workload, point: Point):
        """Loads the missing values. The setup runs when the probe is entered."""
        self.target, self.point = target, point
        self.keys, self.temporary = set(), set()
        is_ours = target.server.name == TSUBAME
        self.commands = self.parse(workload.commands if is_ours or not workload.stand_in
                                   else workload.stand_in)
        self.setup = [command for command in self.parse(workload.setup)
                      if is_ours or command[0] != "HIMPORT"]
        # The duration of one repetition, and of its unmeasured part.
        self.seconds = self.setup_seconds = 0

    def __enter__(self) -> "Probe":
        repeated, reply = [], []
        for command in self.setup:
            if any(REPETITION in argument for argument in command):
                repeated.append(command)
            else:
                reply = self.target.connection.call(*command)
        reply = reply if isinstance(reply, list) else [reply]
        commands = [[part for word in command for part in (reply if word == "#reply" else [word])]
                    for command in self.commands]
        self.request, self.before = encode(self.in_context(commands)), encode(repeated)
        self.after = encode(("DEL", key) for key in self.temporary if REPETITION in key)
        return self

    def __exit__(self, exception_type, *_) -> None:
        if self.temporary and exception_type in (None, BenchError):
            self.target.connection.call("DEL", *self.temporary)

    def measure(self, seconds: float) -> float:
        """Returns the CPU time of one repetition in µs. The first call makes only one."""
        target, count = self.target, 1
        if self.seconds:
            count = max(1, int(min(seconds / self.seconds, REPETITIONS_MAX,
                                   max(seconds, SETUP_SECONDS) / self.setup_seconds,
                                   BATCH_BYTES_MAX / len(self.request))))
        numbers = range(target.repetition, target.repetition + count)
        target.repetition += count
        started = time.monotonic()
        if self.before:
            target.send(repeat(self.before, numbers))
        self.setup_seconds = max(time.monotonic() - started, 1e-9) / count
        requests, before = repeat(self.request, numbers), target.settled_cpu_seconds()
        started = time.monotonic()
        target.send(requests)
        elapsed, used = time.monotonic() - started, target.settled_cpu_seconds() - before
        if used < elapsed * BUSY_SHARE_MIN:
            time.sleep(TICK_SECONDS)
            used = target.settled_cpu_seconds() - before
        self.seconds = max(used, 1e-6) / count
        if self.after:
            target.send(repeat(self.after, numbers))
        return self.seconds * 1e6

    def parse(self, text: str) -> list[list[str]]:
        n, k = self.point.elements, self.point.inputs

        def for_each_input(match: re.Match) -> str:
            return " ".join(match[1].replace("#j", str(j)).replace("#J", str(j + 1))
                            .replace("#url", values.url(j))
                            .replace("#member", values.member(j % n)) for j in range(k))

        text = re.sub(r"\[\[ (.*?) \]\]", for_each_input, text).replace("~", "~ ")
        for name, value in {"#n": n, "#h": n // 2, "#k": k, "#K": k + 1,
                            "#id": "999999#i-0", "#i": REPETITION,
                            "#mid": values.member(n // 2), "#last": values.member(n - 1)}.items():
            text = text.replace(name, str(value))
        text = re.sub(r"%([a-z]+)(\S*)", self.key_name, text).replace("= ", "=")
        # Double quotes belong to JSON, except for the empty string.
        return [[word.replace("\0", '"').replace('""', "") for word in split(command)]
                for command in text.replace('"', "\0").split(" ; ") if command]

    def key_name(self, match: re.Match) -> str:
        (kind, suffix), point = match.groups(), self.point
        elements = SMALL if suffix else point.elements
        key = f"{point.prefix}{kind}{elements}{suffix}"
        if kind == "tmp":
            self.temporary.add(key)
        else:
            self.target.load(key, kind, elements, point.has_ttls)
        self.keys.add(key)
        return key

    def in_context(self, commands: list[list]) -> list:
        if self.point.context == "MULTI":
            return [["MULTI"], *commands, ["EXEC"]]
        if self.point.context == "alone":
            return commands
        script, start = "", 1
        for command in commands:
            script += f"redis.call(unpack(ARGV, {start}, {start + len(command) - 1})) "
            start += len(command)
        digest = self.target.connection.call("SCRIPT", "LOAD", script)
        return [["EVALSHA", digest, len(self.keys), *sorted(self.keys),
                 *(word for command in commands for word in command)]]


def split(command: str) -> list[str]:
    return shlex.split(command) if "'" in command else command.split()


def encode(commands) -> bytes:
    return b"".join(map(resp.encode, commands))


def repeat(request: bytes, numbers: range) -> bytes:
    if len(parts := request.split(REPETITION.encode())) == 1:
        return request * len(numbers)
    return b"".join((b"%d" % number).join(parts) for number in numbers)
