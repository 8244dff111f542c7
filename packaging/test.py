#!/usr/bin/env python3
"""Builds the packages from an existing server binary and tests them as a user would.

usage: test.py SERVER [CHECK ...]

Everything runs in separate namespaces, so nothing is installed on the host and no host port is used. A check
whose prerequisites are missing is reported as skipped.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import socket
import struct
import subprocess
import sys
import tempfile
import time
import traceback
from pathlib import Path

from checks import chart, debian, haproxy, image, manual, monitoring, release
from checks.support import AS_ROOT, IN_NAMESPACES, INSIDE, Skipped, run

CHECKS = {check.__name__.removeprefix("check_"): check for check in [
    monitoring.check_alert_file, monitoring.check_prometheus,
    manual.check_manual, manual.check_bash, manual.check_zsh, manual.check_fish, debian.check_unit, debian.check_deb,
    image.check_image, image.check_docker_run, image.check_compose, image.check_compose_group,
    chart.check_chart, chart.check_alerts,
    release.check_workflows, release.check_tag, release.check_profile,
    release.check_archive, release.check_chart_package,
    release.check_crate_files, haproxy.check_haproxy,
]}


def run_checks(server: Path, directory: Path, names: list[str]) -> None:
    """Runs checks, and writes one word for each outcome to the file `outcomes`."""
    for name in names:
        work = directory / name
        work.mkdir()
        started = time.monotonic()
        try:
            CHECKS[name](server, work)
            outcome, detail = "ok", f" ({time.monotonic() - started:.1f} s)"
        except Skipped as reason:
            outcome, detail = "skipped", f" ({reason})"
        except Exception:
            outcome, detail = "FAILED", f": {traceback.format_exc()}"
        print(f"{outcome}: {name}{detail}", flush=True)
        with (directory / "outcomes").open("a") as outcomes:
            print(outcome, file=outcomes)


def run_isolated(server: Path, directory: Path, names: list[str]) -> None:
    """Runs the checks in new namespaces if they are available.

    Processes and mounts end with the namespaces. Only then can the directory be deleted.
    """
    unshare = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    is_root = os.geteuid() == 0
    if not is_root:
        unshare.append("--map-root-user")
    is_available = shutil.which("unshare") and subprocess.run([*unshare, "true"], capture_output=True).returncode == 0
    (directory / "outcomes").touch()
    if is_available:
        environment = os.environ | {INSIDE: str(directory), AS_ROOT: "1" if is_root else ""}
        subprocess.run([*unshare, sys.executable, __file__, server, *names], env=environment)
    else:
        run_checks(server, directory, names)


def main() -> int:
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= set(CHECKS):
        print(f"{__doc__}\nChecks: {' '.join(CHECKS)}")
        return 2
    server, wanted = Path(sys.argv[1]).resolve(), sys.argv[2:]
    if IN_NAMESPACES:
        with socket.socket() as any_socket:  # SIOCSIFFLAGS, IFF_UP
            fcntl.ioctl(any_socket, 0x8914, struct.pack("16sh14x", b"lo", 1))
        run_checks(server, Path(os.environ[INSIDE]), wanted)
        return 0
    wanted = [name for name in CHECKS if name in wanted or not wanted]
    with tempfile.TemporaryDirectory(prefix="tsubame-") as directory:
        os.chmod(directory, 0o755)
        # The packages are compressed and unpacked several times, which is slow with symbols.
        if shutil.which("strip"):
            run("strip", "-o", f"{directory}/tsubame", server)
            server = Path(directory, "tsubame")
        run_isolated(server, Path(directory), wanted)
        outcomes = Path(directory, "outcomes").read_text().split()
    passed, skipped = outcomes.count("ok"), outcomes.count("skipped")
    # A check without an outcome has failed too.
    failed = len(wanted) - passed - skipped
    print(f"{passed} passed, {failed} failed, {skipped} skipped")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
