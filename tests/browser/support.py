"""Starts servers and clusters for the browser tests, talks to them, and operates the page."""

import random
import re
import socket
import subprocess
import tempfile
import threading
import time
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

from playwright.sync_api import expect


class Redis:
    """A minimal RESP client that returns raw replies."""

    def __init__(self, port):
        self.address = f"127.0.0.1:{port}"
        self.stream = socket.create_connection(("127.0.0.1", port), timeout=60).makefile("rwb")

    def __call__(self, *args):
        args = [arg if isinstance(arg, bytes) else str(arg).encode() for arg in args]
        self.stream.write(b"*%d\r\n" % len(args) + b"".join(b"$%d\r\n%s\r\n" % (len(arg), arg) for arg in args))
        self.stream.flush()
        return self.read()

    def read(self):
        line = self.stream.readline()
        kind, rest = line[:1], line[1:-2]
        if kind == b"$":
            return None if rest == b"-1" else self.stream.read(int(rest) + 2)[:-2]
        if kind == b"*":
            return [self.read() for _ in range(int(rest))]
        assert kind in b"+:", line
        return rest


def free_port():
    while True:
        # Stay below the ephemeral port range.
        port = random.randrange(10_000, 32_000)
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)):
                return port


@contextmanager
def process(*command, **options):
    child = subprocess.Popen([str(arg) for arg in command], stdin=subprocess.DEVNULL, **options)
    try:
        yield child
    finally:
        child.terminate()
        child.wait(15)


@contextmanager
def server(binary, *options):
    """Starts a standalone server. Yields its port and its dashboard URL."""
    with tempfile.TemporaryDirectory() as directory, open(Path(directory) / "log", "wb") as log:
        port, admin = free_port(), free_port()
        args = ["--port", port, "--admin-port", admin, "--dir", directory, "--save", "", *options]
        with process(binary, *args, stdout=log, stderr=log):
            wait_until(lambda: socket.create_connection(("127.0.0.1", admin)).close() is None)
            wait_until(lambda: socket.create_connection(("127.0.0.1", port)).close() is None)
            yield port, f"http://127.0.0.1:{admin}"


@contextmanager
def cluster(binary, *options):
    """Starts three primaries with one replica each. Yields the first client port and admin port."""
    for _ in range(5):
        # Keep both the client ports and the bus ports below the ephemeral port range.
        port = random.randrange(10_000, 22_000)
        args = ["local-cluster", "--port", port, "--threads", "1", *options]
        with process(binary, *args, stdout=subprocess.PIPE, text=True) as child:
            for line in child.stdout:
                if found := re.search(r"http://127\.0\.0\.1:(\d+)/", line):
                    threading.Thread(target=child.stdout.read, daemon=True).start()
                    yield port, int(found[1])
                    return
    raise AssertionError("the cluster did not start")


def wait_until(condition, seconds=60):
    deadline = time.monotonic() + seconds
    while True:
        try:
            if condition():
                return
        except OSError:
            pass
        assert time.monotonic() < deadline, "timed out waiting for the condition"
        time.sleep(0.05)


@contextmanager
def load(port, commands):
    """Sends commands continuously from a background thread."""
    stop = threading.Event()

    def call():
        redis = Redis(port)
        number = 0
        while not stop.is_set():
            number += 1
            for command in commands(number):
                redis(*command)

    thread = threading.Thread(target=call)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def fill(port):
    """Creates a key of each type."""
    redis = Redis(port)
    redis("SET", "greeting", "Grüße, 燕")
    redis("SET", "site", '{"title": "Tsubame", "limits": {"perUser": 100}}')
    redis("SET", b"raw\xff", bytes(range(256)) * 40)
    redis("PFADD", "visitors", *range(50))
    redis("RPUSH", "queue", *(f"job {number}" for number in range(250)))
    redis("HSET", "user:1", "name", "Ada", "visits", 7)
    redis("HPEXPIRE", "user:1", 3_000_000, "FIELDS", 1, "visits")
    redis("SADD", "tags", "red", "green")
    redis("ZADD", "board", 1.5, "Ada", 3, "Grace")
    redis("XADD", "events", "1-1", "kind", "click")
    redis("XGROUP", "CREATE", "events", "workers", 0)
    redis("EXPIRE", "user:1", 5000)
    return redis


def fill_extension_types(redis, prefix="key:"):
    """Creates a key of each type that `fill` omits. Returns the name of the type by key."""
    commands = {
        "array": ("ARSET", "ar", 0, "item"),
        "vector set": ("VADD", "vs", "VALUES", 2, 1, 2, "item"),
        "JSON": ("JSON.SET", "doc", "$", '{"list":[1]}'),
        "time series": ("TS.ADD", "ts", 1000, 1),
        "Bloom filter": ("BF.ADD", "bf", "item"),
        "cuckoo filter": ("CF.ADD", "cf", "item"),
        "count-min sketch": ("CMS.INITBYDIM", "cms", 10, 2),
        "Top-K": ("TOPK.RESERVE", "top", 3),
        "t-digest": ("TDIGEST.CREATE", "td"),
        "suggestions": ("FT.SUGADD", "sug", "item", 1),
    }
    for command, key, *args in commands.values():
        redis(command, prefix + key, *args)
    return {prefix + key: name for name, (_, key, *_) in commands.items()}


def serve_from(directory, context):
    """Serves the page's files from a directory instead of from the server."""

    def handle(route):
        name = urlsplit(route.request.url).path.lstrip("/") or "index.html"
        if (directory / name).is_file():
            route.fulfill(path=directory / name)
        else:
            route.continue_()

    if directory:
        context.route(re.compile(r"^(?!.*/api/)"), handle)


# For each section, an element that appears once the data of the section has arrived.
LOADED = {
    "Overview": "canvas",
    "Keys": ".keys li",
    "Slow log": "tbody tr, .scroll .empty",
    "Clients": "tbody tr",
    "Cluster": "[aria-label=Nodes] tbody tr",
    "Console": ".prompt",
}


def open_section(page, name):
    """Opens a section and waits for its data."""
    link = page.get_by_role("navigation", name="Sections").get_by_role("link", name=name)
    link.click()
    expect(link).to_have_attribute("aria-current", "page")
    expect(page.locator(LOADED[name]).first).to_be_visible()


def submit(page, button, error=None, **inputs):
    """Fills the open dialog and submits it. It must close, or show `error`."""
    dialog = page.get_by_role("dialog")
    for label, value in inputs.items():
        dialog.get_by_label(label, exact=True).fill(value)
    dialog.get_by_role("button", name=button, exact=True).click()
    if error:
        expect(dialog).to_contain_text(error)
    else:
        expect(page.locator("dialog")).to_have_count(0)


def create_key(page, kind, name, **inputs):
    page.get_by_role("button", name="New key").click()
    page.get_by_role("combobox", name="Type of the key").select_option(kind)
    submit(page, "Create", Name=name, **inputs)


def tree_row(page, name):
    """Returns the row of a prefix in the key tree."""
    label = page.get_by_text(name, exact=True)
    return page.get_by_role("list", name="Key tree").get_by_role("button").filter(has=label)


def run_line(page, line):
    """Runs a line in the console. Returns its entry in the transcript."""
    prompt = page.get_by_role("textbox", name="Command")
    prompt.fill(line)
    prompt.press("Enter")
    entry = page.get_by_role("log").get_by_role("listitem").last
    expect(entry.locator("code")).to_have_text(line)
    return entry
