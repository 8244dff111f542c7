"""A job queue with BullMQ, which runs in jobs.mjs.

Every added job must run. It may run again only as a new attempt, after a task has interrupted the
worker. BullMQ takes up to a minute to notice such a stalled job.
"""

import json
import queue
import subprocess
import threading
import time
from dataclasses import asdict, dataclass, field
from pathlib import Path

import run
from topology import HOST

from .. import WAIT_SECONDS, require
from .base import GROUP, Application, Endpoint

STALLED_SECONDS_MAX = 300


class BullMQError(Exception):
    pass


@dataclass
class Job:
    text: str
    added: float
    attempts: set[int] = field(default_factory=set)


class Jobs(Application):
    def __init__(self, fleet):
        super().__init__(fleet)
        self.jobs: dict[str, Job] = {}
        self.unchecked: set[str] = set()
        self.spare = self.launch()

    def launch(self) -> subprocess.Popen:
        site = self.fleet.site
        with (site.directory / "bullmq.log").open("a") as log:
            process = subprocess.Popen(
                ["node", Path(__file__).with_suffix(".mjs")], text=True, bufsize=1,
                cwd=run.default_cache() / "clients/bullmq",
                stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log)
        site.stack.callback(process.kill)
        return process

    def connect(self, endpoint: Endpoint) -> None:
        # The spare has loaded its modules, so that time does not count as an outage.
        self.process, self.spare = self.spare, self.launch()
        self.started, self.replies = time.time(), queue.Queue()
        self.listener = threading.Thread(target=self.listen, daemon=True)
        self.listener.start()
        self.call("connect", {**asdict(endpoint), "host": HOST, "name": GROUP})

    def listen(self) -> None:
        for line in self.process.stdout:
            match json.loads(line):
                case "reply", value, error: self.replies.put((value, error))
                case "error", error: self.report(f"BullMQError: {error}", time.time())
                case "ran", *event: self.attempt(lambda: self.record(*event))
        self.replies.put((None, "the program has exited; see bullmq.log"))

    def call(self, *request):
        print(json.dumps(request), file=self.process.stdin)
        value, error = self.replies.get(timeout=WAIT_SECONDS)
        if error:
            raise BullMQError(error)
        return value

    def record(self, name: str, attempt: int, text: str) -> None:
        job = self.jobs[name]
        require(text == job.text, f"{name} has the data {text!r:.80}")
        require(attempt not in job.attempts or not self.promises.is_durable(job.added),
                f"attempt {attempt} of {name} ran twice")
        require(attempt == 1 or self.may_have_stalled(job), f"{name} was retried without a cause")
        job.attempts.add(attempt)

    def may_have_stalled(self, job: Job) -> bool:
        return job.added < self.started or self.promises.is_disrupted_since(job.added)

    def request(self) -> None:
        name = f"job-{self.serial}"
        job = self.jobs[name] = Job(self.random.choice(self.corpus.texts), time.time())
        self.call("add", name, job.text, self.random.choice([0, 0, 0, 100]))
        if self.promises.is_durable(job.added):
            self.unchecked.add(name)

    def verify(self) -> None:
        for name in sorted(self.unchecked):
            while not self.is_accounted_for(name) and not self.stopping.wait(0.05):
                pass
        self.unchecked = {name for name in self.unchecked if not self.jobs[name].attempts}

    def is_accounted_for(self, name: str) -> bool:
        job = self.jobs[name]
        state = job.attempts or self.call("state", name)
        # The job can have run during the call.
        if job.attempts:
            return True
        require(state in ("waiting", "delayed", "active"), f"{name} never ran, and is {state}")
        require(time.time() < job.added + STALLED_SECONDS_MAX, f"{name} is still {state}")
        return state == "active" and self.may_have_stalled(job)

    def close(self) -> None:
        self.process.stdin.close()
        self.process.wait(WAIT_SECONDS)
        self.listener.join()
