"""Drives client/examples/web_service.rs, which uses the Rust client, over HTTP."""

import subprocess
import threading
import time
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection

from topology import HOST

from .. import WAIT_SECONDS, require
from ..model import Model
from .base import GROUP, Application, Endpoint


class RustClientError(Exception):
    """The text starts with the result of `Error::kind`."""


class Shop(Application):
    # Their keys are on all shards of the cluster.
    PRODUCTS = [f"/products/{number}" for number in range(8)]
    SESSIONS_MAX = 8

    def connect(self, endpoint: Endpoint) -> None:
        site = self.fleet.site
        location = f":{endpoint.password}@" + ",".join(f"{HOST}:{port}" for port in endpoint.ports)
        url = (f"rediss+sentinel://{location}/{GROUP}" if endpoint.kind == "sentinel"
               else f"rediss://{location}")
        self.process = subprocess.Popen(
            [site.options.web_service], text=True, stderr=subprocess.PIPE,
            env={"REDIS_URL": url, "LISTEN": f"{HOST}:0", "TLS_CA": site.ca, "TLS_CERT": site.cert,
                 "TLS_KEY": site.key})
        site.stack.callback(self.process.kill)
        line = self.process.stderr.readline().strip()
        if not line.startswith("listening on "):
            raise RustClientError(f"topology: {line}")
        self.address = line.split()[-1]
        threading.Thread(target=self.copy_log, args=[self.process.stderr], daemon=True).start()

    def copy_log(self, lines) -> None:
        with lines:
            for line in lines:
                self.fleet.site.log(f"{self.name}: {line.strip()}")

    def set_up(self) -> None:
        self.products = Model(self.promises)
        # The acknowledged, durable sessions with their users, and such jobs without a result yet.
        self.sessions: dict[str, str] = {}
        self.jobs: list[str] = []
        # The last fencing token, and the start of its request.
        self.token, self.locked = 0, time.time()

    def call(self, method: str, path: str, body: str = "", absent: int = 0) -> str | None:
        """Returns the body of the response, or None if its status is `absent`."""
        with closing(HTTPConnection(self.address, timeout=WAIT_SECONDS)) as http:
            http.request(method, path, body.encode())
            response = http.getresponse()
            status, text = response.status, response.read().decode()
        if status == HTTPStatus.SERVICE_UNAVAILABLE:
            raise RustClientError(text)
        require(status in (HTTPStatus.OK, absent), f"{method} {path} has the status {status}")
        return None if status == absent else text

    def get(self, path: str) -> str | None:
        return self.call("GET", path, absent=HTTPStatus.NOT_FOUND)

    def request(self) -> None:
        self.random.choice([self.log_in, self.change_product, self.write_report])()
        self.collect_results()
        start = time.time()
        self.call("PUT", f"/jobs/{self.serial}")
        if self.promises.is_durable(start):
            self.jobs.append(str(self.serial))

    def log_in(self) -> None:
        start, user = time.time(), f"user-{self.serial}"
        path = "/sessions/" + self.call("POST", "/sessions", user)
        if self.promises.is_durable(start):
            self.sessions[path] = user
        while len(self.sessions) > self.SESSIONS_MAX:
            self.check_session(oldest := next(iter(self.sessions)))
            del self.sessions[oldest]
            self.call("DELETE", oldest)

    def check_session(self, path: str) -> None:
        user = self.get(path)
        require(user == self.sessions[path], f"the session of {self.sessions[path]} has {user}")

    def change_product(self) -> None:
        """The read caches the name, which the next change must invalidate."""
        path = self.random.choice(self.PRODUCTS)
        name = f"{self.random.choice(self.corpus.cities)['name']} {self.serial}"
        with self.products.write(path, name):
            self.call("PUT", path, name)
        self.products.check(path, self.get)

    def write_report(self) -> bool:
        """All nodes share a clock, so the tokens increase even if a failover loses the lock."""
        start = time.time()
        token = self.call("POST", "/report", absent=HTTPStatus.LOCKED)
        if token is None:
            require(self.promises.is_disrupted_since(self.locked), "a released lock is still taken")
            return False
        require(int(token) > self.token, f"the fencing token {token} follows {self.token}")
        self.token, self.locked = int(token), start
        return True

    def collect_results(self) -> bool:
        while self.jobs and (result := self.get(f"/jobs/{self.jobs[0]}")):
            job = self.jobs.pop(0)
            require(result == f"invoice {job}", f"job {job} has the result {result!r}")
            self.call("DELETE", f"/jobs/{job}")
        return not self.jobs

    def verify(self) -> None:
        for path in self.sessions:
            self.check_session(path)
        for path in self.PRODUCTS:
            # A new process has an empty database, so an uncached product is missing.
            start, name = time.time(), self.get(path)
            require(name in [None, *self.products.possible(path, start)], f"{path} is still {name}")
        deadline = time.time() + WAIT_SECONDS / 2
        while not self.collect_results() and not self.stopping.wait(0.05):
            require(time.time() < deadline, f"job {self.jobs[0]} was acknowledged, but never ran")
        while not self.write_report() and not self.stopping.wait(0.05):
            require(time.time() < deadline, "the lock does not expire")

    def close(self) -> None:
        """The next process must finish the job that this one has taken."""
        self.process.kill()
        self.process.wait()
