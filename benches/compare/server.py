"""Starts server processes and reads their CPU time and memory."""

import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path

from . import BenchError, deadline, machine
from .resp import Connection

WAIT_SECONDS = 60


@dataclass(frozen=True)
class Product:
    """A server program with its options. The name is its column in the tables."""

    name: str
    program: Path
    # A periodic snapshot of one server would disturb the measurement of another.
    options: tuple = ("--save", "")
    # Runs in the new process, before the program starts.
    prepare_process: Callable[[], None] | None = None
    config_file: Path | None = None
    # A command that runs the program in its own process, such as Valgrind.
    launcher: tuple = ()

    def with_options(self, *options, name: str | None = None) -> "Product":
        return replace(self, name=name or self.name, options=self.options + options)


class Server:
    def __init__(self, product: Product, port: int | None = None):
        self.name = product.name
        self.port = port or free_port()
        self.connection = None
        self.directory = tempfile.TemporaryDirectory(prefix="tsubame-bench-")
        self.log = Path(self.directory.name, "log")
        self.start(product)

    def start(self, product: Product) -> None:
        self.product = product
        config = [product.config_file] if product.config_file else []
        command = [*product.launcher, product.program, *config,
                   "--port", self.port, "--bind", "127.0.0.1"]
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                [str(arg) for arg in (*command, *product.options)], preexec_fn=product.prepare_process,
                cwd=self.directory.name, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def try_connect(self) -> bool:
        if self.process.poll() is not None:
            raise BenchError(f"{self.name} exited: {self.log.read_text()[-500:]}")
        try:
            self.connection = Connection(self.port)
        except ConnectionRefusedError:
            return False
        # Unlike PING, INFO is answered while the server loads its data.
        return bool(self.connection.call("INFO", "server"))

    def restart(self, product: Product) -> None:
        """Starts a new process in the same directory. It may still be loading afterwards."""
        self.end_process()
        self.start(product)
        wait_until(self.try_connect, f"{self.name} to restart")

    def stop(self) -> None:
        self.end_process()
        self.directory.cleanup()

    def end_process(self) -> None:
        # An instrumented build writes its profile only when it exits normally.
        self.process.terminate()
        try:
            with suppress(subprocess.TimeoutExpired):
                self.process.wait(deadline.limit(WAIT_SECONDS))
        finally:
            self.process.kill()
            self.process.wait()
        if self.connection:
            self.connection.close()

    def cpu_seconds(self) -> float:
        """Returns the user and system time of all threads, with nanosecond resolution."""
        # The ID that clock_getcpuclockid(3) returns on Linux. Python lacks that function.
        return time.clock_gettime((~self.process.pid << 3) | 2)

    def resident_bytes(self) -> int:
        pages = Path(f"/proc/{self.process.pid}/statm").read_text().split()[1]
        return int(pages) * os.sysconf("SC_PAGE_SIZE")

    def anonymous_bytes(self) -> int:
        """Returns the memory of the server and its children. A shared page counts once."""
        pid, kib = self.process.pid, self.proc_field("smaps_rollup", "Pss_Anon")
        for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
            # The child can exit at any time.
            with suppress(FileNotFoundError, ProcessLookupError):
                kib += int(machine.find(f"/proc/{child}/smaps_rollup", r"Pss_Anon:\s*(\d+)") or 0)
        return kib * 1024

    def peak_resident_bytes(self) -> int:
        return self.proc_field("status", "VmHWM") * 1024

    def reset_peak(self) -> None:
        Path(f"/proc/{self.process.pid}/clear_refs").write_text("5")

    def disk_bytes(self) -> dict[str, int]:
        """Returns the bytes transferred to and from storage. Page cache hits do not count."""
        return {key: self.proc_field("io", key) for key in ("read_bytes", "write_bytes")}

    def proc_field(self, file: str, name: str) -> int:
        return int(machine.find(f"/proc/{self.process.pid}/{file}", rf"\b{name}:\s*(\d+)"))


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


def wait_until(condition, description: str, seconds: float = WAIT_SECONDS) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise BenchError(f"timed out waiting for {description}")
        time.sleep(0.02)


def free_port() -> int:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return listener.getsockname()[1]
