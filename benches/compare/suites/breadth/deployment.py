"""The servers and connections of one product in one cell."""

import itertools
import select
import socket
import ssl
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack

from ... import BenchError, resp, tools
from ...server import Product, free_port, running, wait_until
from . import requests
from .cells import LIBRARY, SCRIPTS, Cell
from .requests import CONNECTIONS, END


class Deployment:
    def __init__(self, product: Product, cell: Cell, load: list[bytes], stack: ExitStack):
        self.name, self.cell, self.stack = product.name, cell, stack
        self.load, self.buffer = itertools.cycle(load), bytearray(1 << 20)
        self.start(product)
        for script in SCRIPTS.values():
            self.control.call("SCRIPT", "LOAD", script)
        self.control.call("FUNCTION", "LOAD", LIBRARY)
        self.senders, self.listeners = ([stack.enter_context(self.connect()) for _ in range(count)]
                                        for count in (CONNECTIONS, cell.listeners[0]))
        for batch in requests.data_set(*cell.fill):
            call(self.senders[0], batch)
        for number, sender in enumerate(self.senders):
            call(sender, *requests.batches([requests.encode(cell.setup, number or "")], 1))
        self.listening = {listener: requests.encode(cell.listeners[1], number)
                          for number, listener in enumerate(self.listeners)}
        for listener, request in self.listening.items():
            listener.sendall(request)
        self.silence_seconds = 0.02 if self.listeners else 0
        self.sockets = {it.fileno(): it for it in self.senders + self.listeners}
        self.poll = stack.enter_context(select.epoll())
        for descriptor in self.sockets:
            self.poll.register(descriptor, select.EPOLLIN)

    def start(self, product: Product) -> None:
        mode, other_port = self.cell.mode, free_port()
        options = [*self.cell.options.split(), "--repl-diskless-sync-delay", 0]
        if mode == "cluster":
            options += ["--cluster-enabled", "yes", "--cluster-port", other_port]
        elif mode == "tls":
            folder = self.stack.enter_context(tempfile.TemporaryDirectory())
            key, certificate = f"{folder}/key", f"{folder}/certificate"
            tools.run(*"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost".split(),
                      "-keyout", key, "-out", certificate)
            self.tls = ssl.create_default_context(cafile=certificate)
            options += ["--tls-port", other_port, "--tls-cert-file", certificate,
                        "--tls-key-file", key, "--tls-auth-clients", "no"]
        self.servers = self.stack.enter_context(running([product.with_options(*options)]))
        self.port = other_port if mode == "tls" else self.servers[0].port
        self.control = self.servers[0].connection
        self.wait_for(b"\nloading:0", "INFO")
        if mode == "cluster":
            self.control.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
            self.wait_for(b"cluster_state:ok", "CLUSTER", "INFO")
        elif mode == "replica":
            replica = product.with_options("--replicaof", "127.0.0.1", self.port)
            self.servers += self.stack.enter_context(running([replica]))
            self.wait_for(b"state=online", "INFO")
            self.wait_for_replica()

    def wait_for(self, text: bytes, *command) -> None:
        wait_until(lambda: text in self.control.call(*command), f"{text} from {self.name}")

    def wait_for_replica(self) -> None:
        self.control.call("SET", "last", 1)
        self.control.call("WAIT", 1, 0)

    def connect(self) -> socket.socket:
        connection = socket.create_connection(("127.0.0.1", self.port), resp.TIMEOUT_SECONDS)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self.cell.mode == "tls":
            return self.tls.wrap_socket(connection, server_hostname="localhost")
        return connection

    def cpu_seconds(self) -> float:
        return sum(server.cpu_seconds() for server in self.servers)

    def send(self, count: int) -> float:
        """Sends the next `count` batches. Returns the CPU seconds that the servers have used."""
        before, batches = self.cpu_seconds(), itertools.islice(self.load, count)
        if self.cell.mode == "reconnect":
            for batch in batches:
                with self.connect() as connection:
                    call(connection, batch)
        else:
            self.exchange(batches)
        if self.cell.mode == "replica":
            self.wait_for_replica()
        return self.cpu_seconds() - before

    def exchange(self, batches: Iterator[bytes]) -> None:
        """Keeps one batch in flight on each sender, and reads until the listeners fall silent."""
        tails = {}

        def send_next(sender: socket.socket) -> None:
            if batch := next(batches, None):
                sender.sendall(batch)
                tails[sender] = b""

        for sender in self.senders:
            send_next(sender)
        while events := self.poll.poll(resp.TIMEOUT_SECONDS if tails else self.silence_seconds):
            for connection in (self.sockets[descriptor] for descriptor, _ in events):
                if not (size := connection.recv_into(self.buffer)):
                    raise BenchError(f"{self.name} closed a connection")
                if connection in tails:
                    # Push messages can follow the end of a batch.
                    tail = tails.pop(connection) + self.buffer[max(0, size - 65536):size]
                    if END in tail:
                        send_next(connection)
                    else:
                        tails[connection] = tail[-len(END):]
                elif self.cell.mode == "blocking" and connection in self.listening:
                    connection.sendall(self.listening[connection])
        if tails:
            raise BenchError(f"{self.name} did not reply")

    def check_errors(self) -> None:
        if errors := self.control.info("INFO", "errorstats"):
            raise BenchError(f"{self.name} replied with errors: {errors}")


def call(connection: socket.socket, batch: bytes) -> None:
    connection.sendall(batch)
    tail = b""
    while END not in tail:
        if not (received := connection.recv(1 << 16)):
            raise BenchError("the server closed a connection")
        tail = tail[-len(END):] + received
