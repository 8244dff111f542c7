"""Takes the place of kube-proxy for a Service with at most one endpoint."""

from __future__ import annotations

import contextlib
import select
import socket
import threading


class ServiceProxy:
    """Forwards the connections to a fixed address. An open connection keeps its endpoint."""

    def __init__(self, ip: str, ports: list[int]):
        self.ip, self.endpoint = ip, None
        for port in ports:
            threading.Thread(target=self.accept, args=(socket.create_server((ip, port)), port), daemon=True).start()

    def accept(self, listener: socket.socket, port: int) -> None:
        while True:
            threading.Thread(target=self.forward, args=(listener.accept()[0], port), daemon=True).start()

    def forward(self, client: socket.socket, port: int) -> None:
        with client, contextlib.suppress(OSError):
            if not (endpoint := self.endpoint):
                return
            with socket.create_connection((endpoint, port)) as pod:
                while data := (source := select.select([client, pod], [], [])[0][0]).recv(1 << 16):
                    (pod if source is client else client).sendall(data)
