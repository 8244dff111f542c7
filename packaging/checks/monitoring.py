"""The alert file and the Grafana dashboard, with a Prometheus that scrapes real servers."""

from __future__ import annotations

import contextlib
import json
import re
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

from . import chart
from .support import HERE, IN_NAMESPACES, Client, Skipped, require, wait_for

ALERT_FILE, DASHBOARD = HERE / "monitoring/alerts.yaml", HERE / "monitoring/grafana.json"
JOBS = 'job=~"tsubame.*"'
VARIABLES = {"$job": "tsubame.*", "$namespace": ".*", "$instance": ".*", "$__rate_interval": "1m"}
SELECTOR = re.compile(r"\w+\{.*?\}|\b(?:redis|tsubame)_\w+")
RULE = re.compile(r"alert: (\w+) expr: (?:>- )?(.*?) (?:for: (\w+) )?labels: \{ severity: (\w+)")


def parse_rules(text: str) -> dict[str, list[str]]:
    """Returns the expression, duration and severity of each alert."""
    rules = {name: fields for name, *fields in RULE.findall(" ".join(text.split()))}
    assert len(rules) == text.count("- alert:")
    return rules


def chart_rules() -> dict[str, list[str]]:
    """Returns all alerts of the chart, with the labels of the alert file."""
    rules = {}
    for text in (chart.rules(), chart.rules(chart.TIERED)):
        text = text.replace('namespace="default", service="tsubame-nodes"', JOBS)
        text = text.replace("(namespace, service)", "(job)").replace("(pod)", "(job, instance)")
        rules |= parse_rules(text)
    return rules


def check_alert_file(_: Path, work: Path) -> None:
    """The file has the chart's alerts. It adds a condition where the chart would omit an alert."""
    require("helm", "promtool")
    plain, expected = parse_rules(ALERT_FILE.read_text()), chart_rules()
    assert plain.keys() == expected.keys(), plain.keys() ^ expected.keys()
    # Only the chart knows the number of nodes.
    del expected["TsubameNodesMissing"]
    for name, (query, *fields) in expected.items():
        is_same = plain[name][0] == query or plain[name][0].startswith(f"({query}) unless on ")
        assert is_same and plain[name][1:] == fields, f"{name} differs from the chart"
    cases = chart.ALERTS | chart.TIERED_ALERTS
    cases["TsubameNodesMissing"] = ({"up": "0x20"}, {"up": "1x20"})
    for name, exemption in [
        ("TsubameMemoryHigh", 'redis_instance_info,maxmemory_policy="allkeys-lru"'),
        ("TsubameTierFull", 'redis_instance_info,maxmemory_policy="allkeys-lfu"'),
        ("TsubameCertificateExpiring", 'redis_tls_certificate_info,certificate="server",serial="none"'),
    ]:
        cases[name] = (cases[name][0], cases[name][0] | {exemption: "1x20"})
    chart.check_rules(ALERT_FILE.read_text(), cases, work)
    chart.check_rules(ALERT_FILE.read_text(), chart.with_database_limits(cases), work)


def get(path: str, **parameters: str) -> dict:
    """Calls the API of Prometheus. The result is empty while Prometheus is starting."""
    url = f"http://127.0.0.1:9090/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
    try:
        with urllib.request.urlopen(url, timeout=30) as reply:
            return json.load(reply)["data"]
    except urllib.error.HTTPError as error:
        assert error.code == 503, f"{parameters}: {error.read()}"
    except urllib.error.URLError:
        pass
    return {}


def evaluate(query: str) -> list[dict]:
    for name, value in VARIABLES.items():
        query = query.replace(name, value)
    return [series["metric"] for series in get("query", query=query).get("result", [])]


def wait_for_series(query: str, labels=()) -> None:
    wait_for(f"a result of {query} with the labels {list(labels)}",
             lambda: any(series.keys() >= set(labels) for series in evaluate(query)))


def check_query(query: str) -> None:
    """Checks each metric separately, because an empty result or an `or` hides a wrong name."""
    for selector in SELECTOR.findall(query):
        name, _, matchers = selector.partition("{")
        # Only Kubernetes adds the namespace.
        wait_for_series(name, set(re.findall(r'(\w+)[=!~]+"', matchers)) - {"namespace"})
    evaluate(query)


@contextlib.contextmanager
def running(work: Path, program: Path | str, options: str):
    process = subprocess.Popen([program, *options.split()], cwd=work, stdout=subprocess.DEVNULL)
    try:
        yield
    finally:
        process.terminate()
        process.wait(60)


def check_prometheus(server: Path, work: Path) -> None:
    require("prometheus")
    if not IN_NAMESPACES:
        raise Skipped("namespaces are unavailable")
    jobs = {"tsubame": [9121], "tsubame-group": [9200, 9201, 9202], "tsubame-cluster": range(9300, 9306)}
    (work / "prometheus.yml").write_text(json.dumps({
        "global": {"scrape_interval": "1s"},
        "rule_files": [str(ALERT_FILE)],
        "scrape_configs": [
            {"job_name": job, "static_configs": [{"targets": [f"127.0.0.1:{n}" for n in ports]}]}
            for job, ports in jobs.items()],
    }))
    (work / "backup").mkdir()
    standalone = ("--threads 1 --admin-port 9121 --change-feed feed --maxmemory 256mb --tiered-storage-path tier"
                  f" --tiered-storage-size 256mb --backup-url file://{work}/backup")
    prometheus = ("--config.file=prometheus.yml --storage.tsdb.path=data --log.level=error"
                  " --web.listen-address=127.0.0.1:9090")
    with (running(work, "prometheus", prometheus),
          running(work, server, standalone),
          running(work, server, "local-cluster --sentinel --admin-port 9200 --threads 1"),
          running(work, server, "local-cluster --port 7100 --admin-port 9300 --threads 1")):
        wait_for_series("sum(up) == 10")
        client = Client("127.0.0.1")
        wait_for("a write", lambda: client.call("SET", "key", "value") == "OK")
        assert client.call("INCR", "key").startswith("ERR")
        assert client.call("CONFIG", "SET", "database-limits", "1 evict all") == "OK"

        dashboard = json.loads(DASHBOARD.read_text())
        for variable in dashboard["templating"]["list"]:
            if variable["type"] == "query":
                query, label = re.fullmatch(r"label_values\((.*), (\w+)\)", variable["query"]).groups()
                wait_for_series(query, {label} - {"namespace"})
        for panel in dashboard["panels"]:
            for target in panel["targets"]:
                check_query(target["expr"])
                wait_for_series(target["expr"], re.findall(r"\{\{(\w+)", target["legendFormat"]))
        (group,) = get("rules")["groups"]
        for rule in group["rules"]:
            check_query(rule["query"])
            wait_for(f"{rule['name']} to clear on healthy servers", lambda: not evaluate(rule["query"]))
