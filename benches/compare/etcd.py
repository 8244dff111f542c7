"""Runs an etcd cluster, and sends gRPC requests to it with `h2load`."""

import json
import re
import struct
import subprocess
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

from . import BenchError, generators, tools
from .server import Product, Server, free_port, wait_until


class Member(Server):
    def start(self, product: Product) -> None:
        self.url = f"http://127.0.0.1:{self.port}"
        command = [product.program, "--listen-client-urls", self.url,
                   "--advertise-client-urls", self.url, *product.options]
        with self.log.open("w") as log:
            self.process = subprocess.Popen(command, cwd=self.directory.name,
                                            stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def end_process(self) -> None:
        # A graceful shutdown waits for a leadership transfer.
        self.process.kill()
        self.process.wait()

    def status(self) -> dict:
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=10)) as connection:
            connection.request("POST", "/v3/maintenance/status", "{}")
            return json.load(connection.getresponse())

    def revision(self) -> int:
        return int(self.status()["header"]["revision"])

    def is_leader(self) -> bool:
        try:
            status = self.status()
            return status["leader"] == status["header"]["member_id"]
        except (OSError, KeyError):
            return False


def start_cluster(stack: ExitStack, program: Path, size: int) -> list[Member]:
    """Returns the members, with the leader first."""
    urls = {f"member{index}": f"http://127.0.0.1:{free_port()}" for index in range(size)}
    members = []
    for name, url in urls.items():
        members.append(member := Member(Product("etcd", program, (
            "--name", name, "--listen-peer-urls", url, "--initial-advertise-peer-urls", url,
            "--initial-cluster", ",".join(map("=".join, urls.items()))))))
        stack.callback(member.stop)
    wait_until(lambda: any(map(Member.is_leader, members)), "etcd to elect a leader")
    return sorted(members, key=Member.is_leader, reverse=True)


def put(leader: Member, key: str, value: str, clients: int, requests: int) -> tuple[int, float]:
    """Returns the number of writes and the elapsed seconds. The strings must be below 128 bytes."""
    message = b"\x0a%c%b\x12%c%b" % (len(key), key.encode(), len(value), value.encode())
    body = Path(leader.directory.name, "request")
    body.write_bytes(struct.pack(">BI", 0, len(message)) + message)
    before = leader.revision()
    # Like etcd's own client, this multiplexes the requests over one connection.
    output = tools.run("h2load", "-n", requests, "-c", 1, "-m", clients, "-d", body,
                       "-H", "content-type: application/grpc", "-H", "te: trailers",
                       f"{leader.url}/etcdserverpb.KV/Put", timeout=generators.TIMEOUT_SECONDS)
    # h2load ignores the gRPC status.
    if (written := leader.revision() - before) != requests:
        raise BenchError(f"etcd applied {written} of {requests} writes")
    return requests, requests / float(re.search(r"([\d.]+) req/s", output)[1])
