"""Orders the tasks of one deployment, checks it after each, and prints the report."""

import random
import re
import shutil
import time
import traceback
from contextlib import ExitStack

from topology import TopologyError

from . import Failure, deployments, logs, require
from .applications import Fleet
from .site import Site

# The share of --minutes without any task, in which a leak can show.
UNDISTURBED_SHARE = 1 / 3
ROW = "  {:<22}{:>8}{:>9}  {:<10}{:>6}{:>8}"


class Rehearsal:
    def __init__(self, name: str, options, corpus, results):
        self.name, self.options, self.corpus, self.results = name, options, corpus, results
        self.task = "start"
        # The duration, outage, application, errors and memory of each run of a task.
        self.rows: dict[str, list[tuple]] = {}

    def run(self) -> None:
        start, problem = time.monotonic(), ""
        with ExitStack() as stack:
            kind = deployments.BY_NAME[self.name]
            self.site = Site(self.options, stack)
            self.fleet = Fleet(self.site, self.corpus, kind.SHARDS)
            self.deployment = kind(self.site, self.fleet)
            print(f"\n{self.name} (progress: {self.site.directory}/rehearsal.log)", flush=True)
            try:
                self.perform_all()
            except (Failure, TopologyError) as failure:
                problem = str(failure)
            except Exception:
                problem = traceback.format_exc(-6)
            finally:
                self.site.log(f"== end {problem}")
                self.fleet.abort()
            if problem:
                problem += self.collect_evidence()
        self.print_rows()
        seconds = time.monotonic() - start
        if problem:
            title = f"{self.name}: {self.task} (seed {self.options.seed})"
            self.results.report("FAILED", title, seconds, problem)
        else:
            requests = sum(application.requests for application in self.fleet)
            limit = self.deployment.settings["maxmemory"] >> 20
            title = f"{self.name}: {requests} requests, maxmemory {limit} MB"
            self.results.report("ok", title, seconds)
            shutil.rmtree(self.site.directory)

    def perform_all(self) -> None:
        for name in ("start_on_redis", "migrate_from_redis", "create_indexes", "add_cache",
                     "use_newer_commands", "add_feed", "limit_memory"):
            self.perform(name)
        groups = [names for names in self.deployment.TASKS
                  if any(re.search(self.options.only, name.replace("_", " ")) for name in names)]
        if not self.site.has_mounts and ["fill_disk"] in groups:
            groups.remove(["fill_disk"])
            self.results.report("skipped", f"{self.name}: fill disk",
                                reason="unshare cannot create a mount namespace")
        order = random.Random(f"{self.options.seed} {self.name}")
        seconds = 60 * self.options.minutes
        end = time.monotonic() + seconds * (1 - UNDISTURBED_SHARE)
        while groups:
            order.shuffle(groups)
            for name in sum(groups, []):
                self.perform(name)
            if time.monotonic() >= end:
                break
        self.perform("run_undisturbed", time.monotonic() + seconds * UNDISTURBED_SHARE)
        self.perform("remove_member_ttls")
        self.perform("migrate_to_redis")
        self.fleet.stop(self.fleet)
        # Nothing writes the catalog again, so this finds a key that any task has damaged.
        self.deployment.verify_catalog()

    def perform(self, name: str, *args) -> None:
        deployment, start = self.deployment, time.monotonic()
        task = getattr(deployment, name)
        self.task, self.site.guides = name.replace("_", " "), task.guides
        self.site.log(f"== {self.task}")
        with ExitStack() as allowed:
            for pattern in task.errors:
                allowed.enter_context(self.fleet.promises.allow(pattern))
            task(*args)
            deployment.settle()
            self.fleet.verify()
        # The deployment has reported its recovery, so every error is now a failure.
        self.fleet.work(2 if self.options.small else 20)
        deployment.check_status()
        self.check_logs(task.warnings)
        memory = deployment.memory_used() / deployment.settings["maxmemory"]
        row = time.monotonic() - start, *self.fleet.take_outage(), memory
        self.rows.setdefault(self.task, []).append(row)

    def check_logs(self, expected: tuple[str, ...]) -> None:
        found = [f"{node}: {line}" for node in self.site.nodes
                 for line in logs.unexpected(node.new_log_lines(), expected, node.is_redis)]
        require(not found, "\n".join([f"{len(found)} unexpected warning(s):", *found[:10]]))

    def collect_evidence(self) -> str:
        text = ""
        for node in self.site.nodes:
            if node.must_run and node.has_exited():
                text += f"\n{node} has exited:\n{node.tail(8)}"
            elif node.must_run:
                self.site.run("timeout", 5, "redis-cli", *self.site.tls, "-p", node.port,
                              "info", "everything", expect=None)
        return f"{text}\nThe logs and the configuration files are in {self.site.directory}."

    def print_rows(self) -> None:
        """Prints the run of each task that had the longest outage."""
        print(ROW.format("task", "time", "outage", "of", "errors", "memory"))
        for task, rows in self.rows.items():
            seconds, outage, application, errors, memory = max(rows, key=lambda row: row[1])
            print(ROW.format(task + f" ×{len(rows)}" * (len(rows) > 1), f"{seconds:.1f} s",
                             f"{outage:.1f} s", application, errors, f"{memory:.0%}"))
