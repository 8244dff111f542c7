"""Takes the screenshots for the README and the guide: light theme, dark theme, phone and keys."""

import random
import subprocess
import time
from contextlib import ExitStack

import support

WIDE = {"width": 1280, "height": 860}
PHONE = {"width": 390, "height": 780}


def shop(number):
    """Simulates a web shop: mostly reads, in waves."""
    item, user = random.randint(1, 400), random.randint(1, 2000)
    time.sleep(0.0004 + 0.0004 * (1 + random.random()) * (number // 4000 % 3))
    yield "GET", f"item:{item}"
    yield "GET", f"item:{item}:price"
    yield "HGETALL", f"session:{user}"
    if number % 3 == 0:
        yield "HSET", f"session:{user}", "seen", item, "at", number
        yield "ZINCRBY", "trending", 1, f"item:{item}"
    if number % 9 == 0:
        yield "SET", f"item:{item}:price", random.randint(100, 9999)
        yield "SET", f"item:{item}", "x" * random.randint(50, 900)
        yield "ZRANGE", "trending", 0, 20, "REV"
    if number % 40 == 0:
        yield "LPUSH", "orders", f"order {number}"


def add_orders(redis):
    """Creates a stream of orders with two consumer groups, one of which lags behind."""
    for number in range(1, 241):
        redis("XADD", "orders:new", "*", "order", 7000 + number)
        redis("JSON.SET", f"orders:open:{7000 + number}", "$", '{"paid":false,"items":[12,85]}')
    redis("XGROUP", "CREATE", "orders:new", "billing", "$")
    redis("XGROUP", "CREATE", "orders:new", "shipping", 0)
    for consumer, count in [("packer-1", 3), ("packer-2", 1)]:
        options = ["COUNT", count, "STREAMS", "orders:new", ">"]
        redis("XREADGROUP", "GROUP", "shipping", consumer, *options)


def open_tree_and_groups(page):
    page.get_by_role("button", name="Tree").click()
    page.get_by_role("button", name="Scan again").wait_for()
    support.tree_row(page, "orders:").click()
    page.get_by_role("button", name="Consumer groups").click()


def take(browser, binary, files, directory):
    directory.mkdir(parents=True, exist_ok=True)

    def screenshot(name, address, section, after=lambda page: None, **options):
        context = browser.new_context(**options)
        support.serve_from(files, context)
        page = context.new_page()
        page.goto(f"{address}/#{section}")
        page.wait_for_timeout(1500)
        after(page)
        page.wait_for_timeout(1200)
        page.screenshot(path=directory / f"{name}.png")
        context.close()

    with ExitStack() as stack:
        port, address = stack.enter_context(support.server(binary, "--threads", "2"))
        add_orders(support.fill(port))
        for _ in range(3):
            stack.enter_context(support.load(port, shop))
        time.sleep(100)
        screenshot("dashboard", address, "overview", viewport=WIDE, color_scheme="light")
        screenshot("dashboard-phone", address, "overview", viewport=PHONE, color_scheme="light", device_scale_factor=1.5)
        keys = {"viewport": {"width": 1280, "height": 760}, "color_scheme": "light"}
        screenshot("dashboard-keys", address, "keys/0/=orders:new", open_tree_and_groups, **keys)
    with ExitStack() as stack:
        port, admin = stack.enter_context(support.cluster(binary, "--cluster-slot-stats-enabled", "yes"))
        redis = support.Redis(port)
        # A hash tag for each shard.
        tags = ["{bar}", "{c}", "{foo}"]
        for index, tag in enumerate(tags):
            shard = support.Redis(port + index)
            for number in range(3000 + 500 * index):
                shard("SET", f"{tag}:{number}", "x" * random.randint(10, 4000))
        info = redis("INFO", "server").decode()
        pid = info.split("process_id:")[1].split("\r\n")[0]
        subprocess.run(["kill", "-9", pid], check=True)
        time.sleep(8)
        for index, tag in zip([3, 1, 2], tags):
            stack.enter_context(support.load(port + index, lambda n, tag=tag: [("INCR", tag), ("GET", f"{tag}:{n % 3000}")]))
        address = f"http://127.0.0.1:{admin + 3}"
        screenshot("dashboard-cluster", address, "cluster", lambda page: page.wait_for_timeout(3000), viewport={"width": 1280, "height": 860}, color_scheme="dark")
