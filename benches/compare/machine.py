"""Describes the machine that runs the benchmarks."""

import functools
import os
import platform
import re
import time
from pathlib import Path

CPUS = len(os.sched_getaffinity(0))
IDLE_CPUS_MAX = 0.2
BUSY_LABEL = "CPUs in use at the start"


def describe() -> dict[str, str]:
    model = find("/proc/cpuinfo", r"model name\s*: (.*)") or platform.machine()
    virtual = ", virtual machine" if find("/proc/cpuinfo", r"\b(hypervisor)\b") else ""
    memory_kib = int(find("/proc/meminfo", r"MemTotal:\s*(\d+)"))
    huge_pages = find("/sys/kernel/mm/transparent_hugepage/enabled", r"\[(\w+)\]") or "unavailable"
    return {
        "Hardware": f"{model}, {CPUS} CPUs, {memory_kib / 2**20:.0f} GiB{virtual}",
        "Kernel": f"Linux {platform.release()}, transparent huge pages: {huge_pages}",
        BUSY_LABEL: f"{busy_cpus():.2f}",
    }


@functools.cache
def busy_cpus() -> float:
    """Measures for one second how many CPUs are in use. The load average lags behind a build."""
    def busy_ticks() -> int:
        user, nice, system = Path("/proc/stat").read_text().split()[1:4]
        return int(user) + int(nice) + int(system)

    before = busy_ticks()
    time.sleep(1)
    return (busy_ticks() - before) / os.sysconf("SC_CLK_TCK")


def find(path: str, pattern: str) -> str | None:
    match = Path(path).exists() and re.search(pattern, Path(path).read_text())
    return match[1] if match else None
