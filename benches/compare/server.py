"""Starts server processes and reads their CPU time and memory."""

import os
import socket
import subprocess
import tempfile
import time
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from . import BenchError
from .resp import Connection

WAIT_SECONDS = 60


@dataclass(frozen=True)
class Product:
    """A server program with its options. The name is its column in the tables."""

    name: str
    program: Path
    options: tuple = ()

    def with_options(self, *options, name: str | None = None) -> "Product":
        return replace(self, name=name or self.name, options=self.options + options)


class Server:
    def __init__(self, product: Product):
        self.name = product.name
        self.port = free_port()
        self.connection = None
        self.directory = tempfile.TemporaryDirectory(prefix="tsubame-bench-")
        self.log = Path(self.directory.name, "log")
        # A periodic snapshot of one server would disturb the measurement of another.
        command = [product.program, "--port", self.port, "--bind", "127.0.0.1", "--save", ""]
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                [str(arg) for arg in (*command, *product.options)],
                cwd=self.directory.name, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def try_connect(self) -> bool:
        if self.process.poll() is not None:
            raise BenchError(f"{self.name} exited: {self.log.read_text()[-500:]}")
        try:
            self.connection = Connection(self.port)
        except ConnectionRefusedError:
            return False
        return self.connection.call("PING") == b"PONG"

    def stop(self) -> None:
        # An instrumented build writes its profile only when it exits normally.
        self.process.terminate()
        try:
            self.process.wait(WAIT_SECONDS)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
        if self.connection:
            self.connection.close()
        self.directory.cleanup()

    def cpu_seconds(self) -> float:
        """Returns the user and system time of all threads, with nanosecond resolution."""
        # The ID that clock_getcpuclockid(3) returns on Linux. Python lacks that function.
        return time.clock_gettime((~self.process.pid << 3) | 2)

    def resident_bytes(self) -> int:
        pages = Path(f"/proc/{self.process.pid}/statm").read_text().split()[1]
        return int(pages) * os.sysconf("SC_PAGE_SIZE")


@contextmanager
def running(products: list[Product]):
    """Runs one server for each product."""
    with ExitStack() as stack:
        servers = []
        for product in products:
            servers.append(server := Server(product))
            stack.callback(server.stop)
            wait_until(server.try_connect, f"{server.name} to start")
        yield servers


def connections(servers: list[Server]) -> list[Connection]:
    return [server.connection for server in servers]


def wait_until(condition, description: str) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise BenchError(f"timed out waiting for {description}")
        time.sleep(0.02)


def free_port() -> int:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return listener.getsockname()[1]
