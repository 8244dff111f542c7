"""What all checks share."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent.parent
# Set inside the namespaces: the working directory, and whether real root created them and can
# therefore switch users.
INSIDE, AS_ROOT = "TSUBAME_TEST_FOLDER", "TSUBAME_TEST_AS_ROOT"
IN_NAMESPACES = INSIDE in os.environ


class Skipped(Exception):
    """A prerequisite of the check is missing."""


def require(*commands: str) -> None:
    for command in commands:
        if not shutil.which(command):
            raise Skipped(f"{command} not found")


def run(*argv: object, **options) -> str:
    """Runs a command that must succeed and returns its output."""
    done = subprocess.run([str(arg) for arg in argv], text=True, capture_output=True, timeout=120, **options)
    assert done.returncode == 0, f"{argv}: exit code {done.returncode}\n{done.stdout[-3000:]}{done.stderr[-3000:]}"
    return done.stdout


def wait_for(what: str, done, seconds: float = 60, interval: float = 0.05) -> None:
    deadline = time.monotonic() + seconds
    while not done():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(interval)


def assert_notices(text: str) -> None:
    """Checks for Lua, jemalloc, zstd, Preact, and crates with and without a license file."""
    for part in ("Lua.org, PUC-Rio", "Jason Evans", "For Zstandard software", "Jason Miller",
                 "Tokio Contributors", "\nopenraft ", "\nmlua-sys "):
        assert part in text, f"the license notices lack {part!r}"
    assert "\nproptest " not in text, "the license notices include a dependency of the tests"


class Client:
    """A minimal RESP client without pipelining."""

    def __init__(self, ip: str, password: str | None = None, port: int = 6379):
        self.socket = socket.create_connection((ip, port), timeout=5)
        self.file = self.socket.makefile("rb")
        if password:
            assert self.call("AUTH", password) == "OK"

    def call(self, *argv: object) -> str | None:
        parts = [str(arg).encode() for arg in argv]
        self.socket.sendall(b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(p), p) for p in parts))
        line = self.file.readline().decode()
        if not line.endswith("\r\n"):
            raise ConnectionError("closed")
        if line[0] != "$":
            return line[1:-2]
        length = int(line[1:])
        return None if length < 0 else self.file.read(length + 2)[:-2].decode()
