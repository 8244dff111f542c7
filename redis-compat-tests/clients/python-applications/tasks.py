"""The tasks that the Celery and RQ workers run."""

import os

from celery import Celery
from rq import get_current_job

ADDRESS = os.environ.get("COMPAT_REDIS", "redis://127.0.0.1:6379")
# Each application uses its own database, as is common on a shared server.
app = Celery("tasks", broker=f"{ADDRESS}/1", backend=f"{ADDRESS}/2")
app.conf.update(worker_hijack_root_logger=False, result_extended=True, task_track_started=True, broker_connection_retry_on_startup=True,
                broker_transport_options={"priority_steps": [0, 5, 9], "sep": ":", "queue_order_strategy": "priority"})


@app.task
def add(x, y):
    return x + y


@app.task
def total(numbers):
    return sum(numbers)


@app.task
def broken():
    raise ValueError("out of stock")


@app.task(bind=True, max_retries=3)
def shaky(self):
    if self.request.retries < 2:
        raise self.retry(countdown=0)
    return f"after {self.request.retries} retries"


@app.task(bind=True)
def progress(self):
    self.update_state(state="PROGRESS", meta={"done": 50})
    return "all"


def double(number):
    return 2 * number


def fail():
    raise ValueError("out of stock")


def fail_once():
    job = get_current_job()
    job.meta["tries"] = job.meta.get("tries", 0) + 1
    job.save_meta()
    if job.meta["tries"] == 1:
        raise ValueError("not yet")
    return "at last"
