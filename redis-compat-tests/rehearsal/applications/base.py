"""Runs each application in a thread, measures its outages and classifies its errors."""

import random
import threading
import time
import traceback
from contextlib import contextmanager
from dataclasses import dataclass

import redis
from redis.cluster import ClusterNode
from topology import HOST

from .. import Failure
from ..model import Promises

GROUP = "shop"


@dataclass
class Endpoint:
    """The configuration of the applications. `kind` is "server", "sentinel" or "cluster"."""

    kind: str
    ports: list[int]
    password: str
    tls: dict

    def connect(self, **options):
        options |= self.options()
        if self.kind == "cluster":
            nodes = [ClusterNode(HOST, port) for port in self.ports]
            return redis.RedisCluster(startup_nodes=nodes, **options)
        if self.kind == "sentinel":
            sentinels = redis.Sentinel([(HOST, port) for port in self.ports],
                                       sentinel_kwargs=self.sentinel_options())
            return sentinels.master_for(GROUP, **options)
        return redis.Redis(HOST, self.ports[0], **options)

    def options(self) -> dict:
        """The timeout is that of docs/replication-groups.md. redis-py repeats a late request."""
        return {"password": self.password, "socket_timeout": 10, **self.tls}

    def sentinel_options(self) -> dict:
        """Returns the options of docs/replication-groups.md."""
        return {"socket_timeout": 1, **self.tls}


class Application:
    """A subclass raises `Failure` for a wrong result. A task must explain other errors."""

    def __init__(self, fleet: "Fleet"):
        self.name = type(self).__name__.lower()
        self.fleet, self.promises, self.corpus = fleet, fleet.promises, fleet.corpus
        self.small = fleet.site.options.small
        self.random = random.Random(f"{fleet.site.options.seed} {self.name}")
        self.serial = self.requests = self.goal = self.errors = 0
        self.last_success, self.outage = None, 0.0
        self.is_set_up = False
        # The start of the last successful `verify`.
        self.verified = 0.0

    def connect(self, endpoint: Endpoint) -> None:
        self.client = endpoint.connect()

    def set_up(self) -> None:
        """Creates the initial data, after the first `connect`."""

    def request(self) -> None:
        """Performs and checks one unit of work. `serial` differs in each call."""
        raise NotImplementedError

    def verify(self) -> None:
        """Checks the results of earlier requests."""

    def close(self) -> None:
        self.client.close()

    def start(self, endpoint: Endpoint) -> None:
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.run, args=[endpoint], daemon=True)
        self.thread.start()

    def run(self, endpoint: Endpoint) -> None:
        while not self.attempt(lambda: self.connect(endpoint)):
            if self.stopping.wait(0.1):
                return
        self.is_set_up = self.is_set_up or self.attempt(self.set_up)
        while self.pause():
            start = time.time()
            self.serial += 1
            if not self.attempt(self.request):
                self.stopping.wait(0.1)
                continue
            self.requests += 1
            self.outage = max(self.outage, time.time() - (self.last_success or start))
            if self.verified < self.fleet.checkpoint <= start and self.attempt(self.verify):
                self.verified = start
            self.last_success = time.time()
        self.attempt(self.close)

    def pause(self) -> bool:
        """Limits the load, less so while the operator waits. Returns whether to continue."""
        for _ in range(8 if self.small else 1):
            if self.stopping.wait(0.04 if self.small else 0.02):
                return False
            if self.requests < self.goal or self.verified < self.fleet.checkpoint:
                break
        return True

    def attempt(self, action) -> bool:
        start = time.time()
        try:
            action()
            return True
        except Failure as failure:
            self.fleet.site.failures.append(f"{self.name}: {failure}")
        except Exception as error:
            if not self.report(f"{type(error).__name__}: {error}", start):
                self.fleet.site.log(traceback.format_exc())
        return False

    def report(self, error: str, start: float) -> bool:
        """Records an error, and returns whether a task explains it."""
        self.errors += 1
        self.fleet.site.log(f"{self.name}: {error:.300}")
        if not (is_explained := self.promises.explains(error, start)):
            self.fleet.site.failures.append(f"{self.name}: unexplained error: {error:.500}")
        return is_explained


class Fleet:
    """The running applications."""

    def __init__(self, site, corpus, shards: int):
        self.site, self.corpus, self.shards = site, corpus, shards
        self.promises = Promises()
        self.applications: dict[type, Application] = {}
        self.checkpoint = 0.0

    def __iter__(self):
        return iter(self.applications.values())

    def add(self, kinds: list[type], endpoint: Endpoint) -> None:
        for kind in kinds:
            self.applications[kind] = kind(self)
            self.applications[kind].start(endpoint)

    def remove(self, kind: type) -> None:
        self.stop([self.applications.pop(kind)])

    def stop(self, applications) -> None:
        for application in applications:
            application.stopping.set()
        for application in applications:
            self.site.wait(f"{application.name} has stopped",
                           lambda: not application.thread.is_alive(), 0.02)

    def abort(self) -> None:
        for application in self:
            application.stopping.set()
        for application in self:
            application.thread.join(1)

    @contextmanager
    def stopped(self, endpoint, only: type = Application):
        """Stops the applications, and starts them with `endpoint()` after the block."""
        applications = [application for application in self if isinstance(application, only)]
        self.stop(applications)
        yield
        configuration = endpoint()
        for application in applications:
            application.start(configuration)

    def verify(self) -> None:
        """Waits until every application has completed a new request and checked its results."""
        self.checkpoint = time.time()
        for application in self:
            self.site.wait(f"{application.name} works and has checked its results",
                           lambda: application.verified >= self.checkpoint, 0.02)

    def work(self, requests: int) -> None:
        for application in self:
            application.goal = application.requests + requests
        self.site.wait(f"each application has completed {requests} requests",
                       lambda: all(it.requests >= it.goal for it in self), 0.02)

    def take_outage(self) -> tuple[float, str, int]:
        """Returns the longest pause since the last call, its application, and the error count."""
        worst = max(self, key=lambda application: application.outage)
        summary = worst.outage, worst.name, sum(application.errors for application in self)
        for application in self:
            application.outage, application.errors = 0.0, 0
        return summary
