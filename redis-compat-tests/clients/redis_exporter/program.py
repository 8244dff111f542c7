"""Compares Tsubame's `/metrics` with the output of redis_exporter for the same server.

Every metric of the exporter must be present with the same name, type, labels and value, and a strict
OpenMetrics parser must accept Tsubame's output. Prints the differences.

usage: program.py metrics HOST PORT ADMIN_PORT
"""

import socket
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

from prometheus_client import parser
from prometheus_client.openmetrics.parser import text_string_to_metric_families as parse_strictly

host, port, admin_port = sys.argv[2], sys.argv[3], sys.argv[4]
OPEN = "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.3"

# Metrics about the exporter itself.
ITS_OWN = ("process_", "go_", "redis_exporter_", "redis_target_", "redis_last_key_groups_")
# Metrics that the exporter's own requests affect, or that change continuously.
UNSTEADY = ("redis_connected_clients", "redis_mem_", "redis_memory_used", "redis_allocator_", "redis_instantaneous_",
            "redis_commands_latencies_usec", "redis_latency_percentiles_usec", "redis_start_time_seconds", "redis_client_recent_")


def scrape(address, accept="text/plain"):
    request = urllib.request.Request(f"http://{address}/metrics", headers={"Accept": accept})
    with urllib.request.urlopen(request, timeout=60) as answer:
        return answer.read().decode()


def samples(families):
    """Returns the value and type by name and labels. Bucket bounds may be written as 1 or 1.0."""
    found = {}
    for family in families:
        for sample in family.samples:
            labels = {name: str(float(value)) if name == "le" else value for name, value in sample.labels.items()}
            found[sample.name, *sorted(labels.items())] = (sample.value, family.type)
    return found


def with_exporter(ask):
    with socket.socket() as probe:
        probe.bind((host, 0))
        address = f"{host}:{probe.getsockname()[1]}"
    command = [str(Path(__file__).with_name("exporter")), "--redis.addr", f"redis://{host}:{port}", "--web.listen-address", address]
    exporter = subprocess.Popen(command, stderr=subprocess.DEVNULL)
    try:
        deadline = time.monotonic() + 60
        while True:
            try:
                return ask(address)
            except OSError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.05)
    finally:
        exporter.kill()
        exporter.wait()


def classic(text):
    return samples(parser.text_string_to_metric_families(text))


ours = f"{host}:{admin_port}"
before = classic(scrape(ours))
theirs = with_exporter(lambda address: classic(scrape(address)))
after = classic(scrape(ours))

problems = []
for key, (value, kind) in theirs.items():
    name = key[0]
    if name.startswith(ITS_OWN):
        continue
    if key not in after:
        problems.append(f"{key} is missing")
        continue
    if after[key][1] != kind:
        problems.append(f"{key} is a {kind} there and a {after[key][1]} here")
    seen = [page[key][0] for page in (before, after) if key in page]
    if not name.startswith(UNSTEADY) and len(seen) == 2 and not min(seen) <= value <= max(seen):
        problems.append(f"{key} is {value} there and {seen} here")

strict = samples(parse_strictly(scrape(ours, OPEN)))
# The parser for the older Prometheus format adds the missing suffix to counter names.
names = {key[0] for key in strict} | {key[0] + "_total" for key in strict}
problems += [f"{key[0]} has another name in OpenMetrics" for key in after if key[0] not in names]

if problems:
    sys.exit("\n".join(problems))
print('{"step": "done"}')
