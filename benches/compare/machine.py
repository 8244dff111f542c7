"""Describes the machine that runs the benchmarks."""

import os
import platform
import re
from pathlib import Path

CPUS = len(os.sched_getaffinity(0))


def describe() -> dict[str, str]:
    model = find("/proc/cpuinfo", r"model name\s*: (.*)") or platform.machine()
    virtual = ", virtual machine" if find("/proc/cpuinfo", r"\b(hypervisor)\b") else ""
    memory_kib = int(find("/proc/meminfo", r"MemTotal:\s*(\d+)"))
    huge_pages = find("/sys/kernel/mm/transparent_hugepage/enabled", r"\[(\w+)\]") or "unavailable"
    return {
        "Hardware": f"{model}, {CPUS} CPUs, {memory_kib / 2**20:.0f} GiB{virtual}",
        "Kernel": f"Linux {platform.release()}, transparent huge pages: {huge_pages}",
        "Load average at the start": f"{os.getloadavg()[0]:.2f}",
    }


def find(path: str, pattern: str) -> str | None:
    match = Path(path).exists() and re.search(pattern, Path(path).read_text())
    return match[1] if match else None
