"""A minimal RESP2 client, for setting up servers and loading data."""

import socket
from itertools import islice

from . import BenchError

TIMEOUT_SECONDS = 120
BATCH_COMMANDS = 500


def encode(command) -> bytes:
    return b"*%d\r\n" % len(command) + b"".join(map(encode_argument, command))


def encode_argument(value) -> bytes:
    value = value if type(value) is bytes else str(value).encode()
    return b"$%d\r\n%b\r\n" % (len(value), value)


def encode_series(command, count: int):
    """Yields `count` requests. An argument that is a function is called with the request's index.

    This is several times faster than `encode`, because the other arguments are encoded only once.
    """
    parts = [b"%b" if callable(arg) else encode_argument(arg).replace(b"%", b"%%")
             for arg in command]
    template = b"*%d\r\n" % len(command) + b"".join(parts)
    columns = [map(encode_argument, map(arg, range(count))) for arg in command if callable(arg)]
    return (template % row for row in zip(*columns))


class Connection:
    def __init__(self, port: int, timeout: float | None = TIMEOUT_SECONDS):
        self.socket = socket.create_connection(("127.0.0.1", port), timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")

    def close(self) -> None:
        self.input.close()
        self.socket.close()

    def call(self, *command):
        self.send(encode(command))
        return self.read()

    def info(self, *command) -> dict[str, str]:
        """Returns the fields of a reply in the format of INFO."""
        lines = self.call(*command).decode().splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)

    def send(self, requests: bytes) -> None:
        self.socket.sendall(requests)

    def read(self):
        line = self.input.readline()
        kind, text = line[:1], line[1:-2]
        if kind == b"+":
            return text
        if kind == b":":
            return int(text)
        if kind == b"$":
            return None if text == b"-1" else self.input.read(int(text) + 2)[:-2]
        if kind == b"*":
            return [self.read() for _ in range(int(text))]
        raise BenchError(text.decode() if line else "the server closed the connection")

    def discard_until_pong(self) -> None:
        """Reads the replies of write commands that are followed by PING, without parsing them."""
        replies = b"\n"
        while not replies.endswith(b"+PONG\r\n"):
            if not (chunk := self.input.read1()):
                raise BenchError("the server closed the connection")
            replies += chunk
        if b"\n-" in replies:
            raise BenchError(replies.split(b"\n-")[1].splitlines()[0].decode())


def load(connections: list[Connection], requests) -> None:
    """Sends the same encoded write commands to every connection, in pipelines."""
    requests = iter(requests)
    batch = b"".join(islice(requests, BATCH_COMMANDS))
    while batch:
        for connection in connections:
            connection.send(batch + encode(["PING"]))
        # Encode the next batch while the servers work.
        batch = b"".join(islice(requests, BATCH_COMMANDS))
        for connection in connections:
            connection.discard_until_pong()
