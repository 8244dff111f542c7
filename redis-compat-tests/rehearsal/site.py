"""The servers of one rehearsal with their disks and certificates, and the operator's terminal."""

import errno
import os
import re
import shlex
import shutil
import subprocess
import tempfile
from base64 import b64encode
from contextlib import ExitStack, closing, contextmanager
from datetime import datetime
from http.client import HTTPConnection
from pathlib import Path

import redis
import topology
from compare import ROOT
from redis.backoff import NoBackoff
from redis.retry import Retry
from topology import HOST

from . import WAIT_SECONDS, Failure, require

WORKERS = 16


class Site:
    def __init__(self, options, stack: ExitStack):
        self.options, self.stack = options, stack
        self.directory = Path(tempfile.mkdtemp(prefix="rehearsal-"))
        self.has_mounts = options.prepared == "mounts"
        self.password = "first-secret"
        self.nodes: list[Node] = []
        self.ports: set[int] = set()
        # The guides of the current task.
        self.guides: list[str] = []
        # Other threads report here. The operator's next wait raises the first failure.
        self.failures: list[str] = []
        self.ca, self.cert, self.key = (str(self.directory / name)
                                        for name in ("ca.crt", "node.crt", "node.key"))
        self.tls = ["--tls", "--cacert", self.ca, "--cert", self.cert, "--key", self.key]
        self.run(*"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30 "
                  "-subj /CN=ca -keyout ca.key -out ca.crt".split())
        self.run(*"openssl ecparam -genkey -name prime256v1 -noout -out node.key".split())
        self.issue_certificate()
        # Otherwise redis-py parses all of the system's certificates for each connection.
        os.environ["SSL_CERT_FILE"] = self.ca

    def issue_certificate(self) -> None:
        self.run(*"openssl req -x509 -key node.key -CA ca.crt -CAkey ca.key -days 30 "
                  f"-subj /CN=node -addext subjectAltName=DNS:localhost,IP:{HOST} "
                  "-addext basicConstraints=CA:FALSE -out new.crt".split())
        (self.directory / "new.crt").replace(self.cert)

    def tls_options(self) -> dict:
        return {"ssl": True, "ssl_ca_certs": self.ca, "ssl_certfile": self.cert,
                "ssl_keyfile": self.key}

    def free_port(self) -> int:
        """Also avoids the ports of nodes that are not running."""
        while True:
            port = topology.free_port()
            if self.ports.isdisjoint(pair := {port, port + topology.CLUSTER_BUS_OFFSET}):
                self.ports |= pair
                return port

    def log(self, text: str) -> None:
        with (self.directory / "rehearsal.log").open("a") as log:
            log.write(f"{datetime.now().time().isoformat('milliseconds')} {text}\n")

    def check(self) -> None:
        for node in self.nodes:
            if node.must_run and node.has_exited():
                raise Failure(f"{node} exited with status {node.process.returncode}")
        if self.failures:
            raise Failure(self.failures[0])

    def wait(self, what: str, condition, interval: float = 0.1) -> None:
        def is_met() -> bool:
            self.check()
            try:
                return condition()
            except (redis.ConnectionError, ConnectionError):
                return False

        self.log(f"waiting until {what}")
        topology.wait_until(what, is_met, interval, WAIT_SECONDS)

    def environment(self) -> dict[str, str]:
        return {**os.environ, "REDISCLI_AUTH": self.password, "TSUBAME_SOURCE_AUTH": self.password}

    def run(self, *command, expect: str | None = "") -> str:
        """Runs a program, which must succeed and print `expect` unless that is None."""
        command = list(map(str, command))
        line = shlex.join(word for word in command if word not in self.tls)
        self.log(f"$ {line}")
        done = subprocess.run(command, cwd=self.directory, env=self.environment(), text=True,
                              stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                              stderr=subprocess.STDOUT, timeout=5 * WAIT_SECONDS)
        self.log(done.stdout.strip())
        earlier, _, last = done.stdout.strip().rpartition("\n")
        require(expect is None or done.returncode == 0 and expect in done.stdout,
                f"`{line}` exited with status {done.returncode}:\n{last}\n"
                f"Earlier output:\n{earlier[-1500:]}")
        return done.stdout

    def documented(self, command: str, *args) -> list:
        """Returns the words of a command. The task's guides must name it and its options."""
        text = " ".join((ROOT / "docs" / f"{guide}.md").read_text() for guide in self.guides)
        text = " ".join(text.lower().split())
        for phrase in command, *(arg for arg in map(str, args) if arg.startswith("--")):
            require(phrase in text, f"the guides {self.guides} do not mention `{phrase}`")
        return [*command.split(), *args]

    def tsubame(self, command: str, *args, expect: str | None = "", tls: bool = True) -> str:
        return self.run(self.options.server, *self.documented(command, *args), *self.tls * tls,
                        expect=expect)

    def redis_cli(self, command: str, *args, expect: str | None = "") -> str:
        return self.run("redis-cli", *self.tls, *self.documented(command, *args), expect=expect)


class Node(topology.Server):
    """A Tsubame or Redis server with a configuration file, a password and only a TLS port."""

    def __init__(self, site: Site, settings: dict, is_redis: bool = False, port: int | None = None):
        self.site, self.is_redis, self.must_run = site, is_redis, False
        self.host, self.port = HOST, port or site.free_port()
        self.address = f"{HOST}:{self.port}"
        self.directory = site.directory / f"{'redis' if is_redis else 'tsubame'}-{self.port}"
        self.log, self.file = (self.directory.with_suffix(end) for end in (".log", ".conf"))
        self.settings = {
            "bind": HOST, "port": 0, "tls-port": self.port, "dir": self.directory,
            "tls-ca-cert-file": site.ca, "tls-cert-file": site.cert, "tls-key-file": site.key,
            "tls-replication": "yes", "requirepass": site.password, "appendonly": "yes",
            "repl-diskless-sync-delay": 0, **settings}
        if not is_redis:
            self.settings |= {"threads": WORKERS, "admin-port": site.free_port()}
        self.arguments = [site.options.redis if is_redis else site.options.server, self.file]
        self.process, self.lines_read = None, 0
        self.directory.mkdir()
        if site.has_mounts:
            size = "256m" if site.options.small else "1g"
            site.run("mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", self.directory)
        self.log_in()
        site.nodes.append(self)
        site.stack.callback(self.discard)

    def __str__(self) -> str:
        return self.directory.name

    def log_in(self) -> None:
        """Creates the client that observes the node. Changes use `cli` instead."""
        self.client = redis.Redis(
            HOST, self.port, password=self.site.password, protocol=2, decode_responses=True,
            socket_timeout=WAIT_SECONDS, socket_connect_timeout=WAIT_SECONDS,
            retry=Retry(NoBackoff(), 1), **self.site.tls_options())

    def start(self) -> "Node":
        """A setting with several arguments is a list."""
        self.file.write_text("".join(
            f"{key} {' '.join(value)}\n" if isinstance(value, list) else f'{key} "{value}"\n'
            for key, value in self.settings.items()))
        super().start()
        return self

    def _wait_until_ready(self) -> None:
        self.must_run = True
        self.site.wait(f"{self} has started", self.info, 0.05)

    def kill(self) -> None:
        self.must_run = False
        super().kill()

    def shut_down(self, by_signal: bool = False) -> None:
        self.check_evictions()
        self.must_run = False
        if by_signal:
            self.process.terminate()
        else:
            self.cli("shutdown", expect=None)
        self.site.wait(f"{self} has stopped", self.has_exited, 0.02)
        require(self.process.returncode == 0, f"{self} did not stop cleanly:\n{self.tail(8)}")

    def discard(self) -> None:
        if self.process:
            self.kill()
        if self.directory.is_mount():
            self.site.run("umount", "--lazy", self.directory)
        shutil.rmtree(self.directory, ignore_errors=True)

    def new_log_lines(self) -> list[str]:
        """Returns the complete lines that the server has logged since the last call."""
        lines = self.log.read_text(errors="replace").split("\n")[self.lines_read:-1]
        self.lines_read += len(lines)
        return lines

    def cli(self, command: str, *args, expect: str | None = "OK") -> str:
        site = self.site
        return site.run("redis-cli", *site.tls, "-p", self.port, *site.documented(command, *args),
                        expect=expect)

    def configure(self, name: str, value) -> None:
        """Changes a setting now, and in the file for the next start."""
        self.site.documented(name)
        self.cli("config set", name, value)
        self.settings[name] = value

    def info(self, *sections: str) -> dict:
        return self.client.info(*sections)

    def is_primary(self) -> bool:
        return self.info("replication")["role"] == "master"

    def wait_for(self, **fields) -> None:
        self.site.wait(f"{self} reports {fields}",
                       lambda: fields.items() <= self.info("default", "backup").items())

    def http(self, path: str) -> tuple[int, str]:
        login = b64encode(f"default:{self.site.password}".encode()).decode()
        with closing(HTTPConnection(HOST, self.settings["admin-port"], WAIT_SECONDS)) as admin:
            admin.request("GET", path, headers={"Authorization": f"Basic {login}"})
            response = admin.getresponse()
            return response.status, response.read().decode()

    def probe(self, path: str) -> bool:
        return self.http(path)[0] == 200

    def metric(self, name: str) -> float:
        found = re.search(rf"^{name} (\S+)", self.http("/metrics")[1], re.MULTILINE)
        require(found, f"{self} has no metric {name}")
        return float(found[1])

    def check_evictions(self) -> None:
        def is_only_cache_evicted() -> bool:
            info = self.info("default", "databases")
            keys, cached = (info.get(f"database_{db}", {}).get("evicted_keys", 0) for db in (0, 1))
            require(not keys and not info["evicted_clients"],
                    f"{self} evicted {keys} keys of database 0 and {info['evicted_clients']} "
                    f"clients, and now uses {info['used_memory']} of {info['maxmemory']} bytes")
            # The two counters differ during an eviction.
            return info["evicted_keys"] == cached

        self.site.wait(f"database 1 explains all evictions of {self}", is_only_cache_evicted)

    @contextmanager
    def full_disk(self):
        require(self.directory.is_mount(), f"{self} has no disk of its own")
        # The end of a rewrite would free space.
        self.wait_for(aof_rewrite_in_progress=0, aof_rewrite_scheduled=0)
        ballast = self.directory / "ballast"
        with ballast.open("wb", buffering=0) as file:
            try:
                while True:
                    file.write(bytes(1 << 20))
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
        yield
        ballast.unlink()
