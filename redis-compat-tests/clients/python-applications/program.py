"""Tests Python applications that share one server: Celery, RQ, a rate limiter, locks and sessions."""

import os
import subprocess
import sys
import threading
from datetime import timedelta

host, port = sys.argv[2], int(sys.argv[3])
os.environ["COMPAT_REDIS"] = f"redis://{host}:{port}"

import flask
import flask_session
import limits
import redis
import redis_lock
from celery import chain, chord, group
from rq import Queue, Retry, Worker
from rq.job import Dependency
from rq.registry import FailedJobRegistry, FinishedJobRegistry, ScheduledJobRegistry

import tasks
from transcript import attempt, done, say


def celery():
    get = lambda result: result.get(timeout=90)
    attempt("celery: a result", lambda: get(tasks.add.delay(2, 3)))
    attempt("celery: an error", lambda: get(tasks.broken.delay()))
    attempt("celery: retries", lambda: get(tasks.shaky.delay()))
    attempt("celery: progress", lambda: get(tasks.progress.delay()))
    attempt("celery: a countdown", lambda: get(tasks.add.apply_async((1, 1), countdown=0.3)))
    attempt("celery: a priority", lambda: get(tasks.add.apply_async((1, 2), priority=9)))
    attempt("celery: a large argument", lambda: len(get(tasks.add.delay("a" * 300_000, "b"))))
    attempt("celery: a chain", lambda: get(chain(tasks.add.s(1, 2), tasks.add.s(3), tasks.add.s(4))()))
    attempt("celery: a group", lambda: get(group(tasks.add.s(n, n) for n in range(20))()))
    attempt("celery: a chord", lambda: get(chord((tasks.add.s(n, n) for n in range(10)), tasks.total.s())()))
    attempt("celery: a chord with an error", lambda: get(chord([tasks.add.s(1, 1), tasks.broken.s()], tasks.total.s())()))
    attempt("celery: an ignored result is gone", lambda: tasks.add.AsyncResult("nobody").state)
    attempt("celery: forgotten", lambda: forget(tasks.add.delay(1, 1)))
    attempt("celery: ping", lambda: [list(reply.values()) for reply in tasks.app.control.ping(timeout=60, limit=1)])


def forget(result):
    result.get(timeout=60)
    result.forget()
    return result.state


def rq():
    connection = redis.Redis(host, port, db=3)
    urgent, other = Queue("urgent", connection=connection), Queue("other", connection=connection)
    good = other.enqueue(tasks.double, 21)
    first = urgent.enqueue(tasks.double, 1, job_id="first")
    bad = other.enqueue(tasks.fail)
    again = other.enqueue(tasks.fail_once, retry=Retry(max=1))
    after = other.enqueue(tasks.double, 5, depends_on=good)
    despite = other.enqueue(tasks.double, 6, depends_on=Dependency([bad], allow_failure=True))
    never = other.enqueue(tasks.double, 7, depends_on=bad)
    front = other.enqueue(tasks.double, 3, at_front=True)
    soon = other.enqueue_in(timedelta(hours=1), tasks.double, 9)
    many = other.enqueue_many([Queue.prepare_data(tasks.double, (n,)) for n in range(3)])
    say("rq: queued", [len(urgent), len(other)])
    worker = Worker([urgent, other], connection=connection)
    attempt("rq: work", worker.work, burst=True, logging_level="CRITICAL")
    for name, job in {"good": good, "first": first, "bad": bad, "again": again, "after": after, "despite": despite,
                      "never": never, "front": front, "soon": soon, "many": many[-1]}.items():
        job.refresh()
        say(f"rq: {name}", [job.get_status(), job.return_value()])
    for registry in (FinishedJobRegistry, FailedJobRegistry, ScheduledJobRegistry):
        say(f"rq: {registry.__name__}", len(registry("other", connection=connection)))
    attempt("rq: requeue", lambda: FailedJobRegistry("other", connection=connection).requeue(bad.id).get_status())
    attempt("rq: empty", other.empty)
    say("rq: workers", Worker.count(connection=connection))


def limiters():
    storage = limits.storage.storage_from_string(f"{os.environ['COMPAT_REDIS']}/4")
    for strategy in (limits.strategies.FixedWindowRateLimiter, limits.strategies.MovingWindowRateLimiter,
                     limits.strategies.SlidingWindowCounterRateLimiter):
        limiter, limit = strategy(storage), limits.parse("3/hour")
        name = strategy.__name__
        say(f"limits: {name}", [limiter.hit(limit, name, "user") for _ in range(5)])
        say(f"limits: {name} is left", limiter.get_window_stats(limit, name, "user").remaining)
        limiter.clear(limit, name, "user")
        say(f"limits: {name} cleared", limiter.test(limit, name, "user"))


def locks():
    connection = redis.Redis(host, port, db=5)
    lock = redis_lock.Lock(connection, "door", expire=30, auto_renewal=True)
    other = redis_lock.Lock(connection, "door", expire=30)
    say("lock: acquired", lock.acquire())
    say("lock: taken", other.acquire(blocking=False))
    attempt("lock: released by another", other.release)
    threading.Timer(0.2, lock.release).start()
    say("lock: waited for", other.acquire(timeout=30))
    other.release()
    with connection.lock("plain", timeout=30) as plain:
        say("lock: redis-py's", [plain.owned(), connection.lock("plain", timeout=1, blocking=False).acquire()])
        attempt("lock: extended", plain.extend, 30)
        attempt("lock: another's", connection.lock("plain").release)


def sessions():
    app, store = flask.Flask("shop"), redis.Redis(host, port, db=6)
    app.config.update(SESSION_TYPE="redis", SESSION_REDIS=store, SECRET_KEY="s")
    flask_session.Session(app)

    @app.route("/add/<item>")
    def add(item):
        flask.session.setdefault("cart", []).append(item)
        flask.session.modified = True
        return ",".join(flask.session["cart"])

    @app.route("/leave")
    def leave():
        flask.session.clear()
        return "bye"

    visitor, other = app.test_client(), app.test_client()
    say("session: carts", [client.get(f"/add/{item}").text for client, item in ((visitor, "tea"), (other, "cup"), (visitor, "pot"))])
    say("session: stored", [store.dbsize(), all(store.ttl(key) > 0 for key in store.keys())])
    say("session: left", [visitor.get("/leave").text, store.dbsize()])


# The Celery worker is slow to start, so start it now and run its test last.
worker = subprocess.Popen([sys.executable, "-m", "celery", "-A", "tasks", "worker", "--pool", "threads", "--concurrency", "4"],
                          stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
try:
    for part in (limiters, locks, sessions, rq, celery):
        part()
finally:
    worker.terminate()
    worker.wait(timeout=60)
done()
