#!/usr/bin/env python3
"""Runs the tasks of docs/kubernetes.md on a real Kubernetes cluster, while a client writes.

Each scenario creates a namespace of its own, and deletes it afterwards. The cluster needs a default
storage class. This machine needs helm, kubectl and openssl, but no route to the pods.
"""

from __future__ import annotations

import argparse
import signal
import sys
import tempfile
import time
import traceback
from pathlib import Path

from checks.kubernetes import cluster, group, standalone
from checks.kubernetes.namespace import Namespace

SCENARIOS = {
    scenario.__name__.removeprefix("check_"): scenario
    for scenario in [
        cluster.check_users, cluster.check_scaling, cluster.check_crashes, cluster.check_volumes,
        cluster.check_zones, cluster.check_strong, cluster.check_tls,
        group.check_group, group.check_group_failures, group.check_wrong_upgrades,
        standalone.check_standalone, standalone.check_backup, standalone.check_tiered_storage,
    ]
}


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--context", required=True, help="the kubeconfig context of the cluster")
    parser.add_argument("--image", required=True, metavar="REPOSITORY:TAG", help="the server")
    parser.add_argument("--client-image", help="an image with sh and redis-cli (default: --image)")
    parser.add_argument("--set", action="append", default=[], metavar="NAME=VALUE",
                        help="a further value of the chart, such as group.proxy.image")
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO",
                        help=f"{', '.join(SCENARIOS)} (default: all)")
    options = parser.parse_args()
    # kubectl would use the current context instead of an empty one.
    if not options.context:
        parser.error("--context is empty")
    if ":" not in options.image.rpartition("/")[2]:
        parser.error("--image needs a tag")
    if unknown := set(options.scenarios) - set(SCENARIOS):
        parser.error(f"unknown scenario: {', '.join(unknown)}")
    return options


def main() -> int:
    options = parse_options()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    names, failed, remaining_sections = options.scenarios or list(SCENARIOS), 0, []
    for name in names:
        started = time.monotonic()
        with tempfile.TemporaryDirectory() as work, Namespace(options, Path(work)) as namespace:
            try:
                namespace.start_client()
                SCENARIOS[name](namespace)
                writes = sum(len(writer.acknowledged) for writer in namespace.writers)
                print(f"ok: {name} ({time.monotonic() - started:.0f} s, {writes} writes)", flush=True)
            except Exception:
                failed += 1
                print(f"{namespace.describe()}\nFAILED: {name}: {traceback.format_exc()}", flush=True)
            remaining_sections.append(set(namespace.sections))
    print(f"{len(names) - failed} passed, {failed} failed")
    if set(names) == set(SCENARIOS) and (missed := set.intersection(*remaining_sections)):
        print(f"FAILED: no scenario ran these sections of the guide: {sorted(missed)}")
        return 1
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
