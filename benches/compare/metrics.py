"""Defines the metrics, and compares servers by their samples."""

from dataclasses import dataclass

from .inference import Estimate, Verdict, average, estimate_ratio


@dataclass(frozen=True)
class Metric:
    title: str
    unit: str
    higher_is_better: bool = False
    # Whether a ratio between servers is meaningful. Other metrics are never wins or losses.
    is_compared: bool = True
    # Whether the figure is the sum of the rounds. A geometric mean would hide a rare event.
    is_total: bool = False

    def figure(self, samples: list[float]) -> str:
        return f"{sum(samples):,.0f}" if self.is_total else number(average(samples))

    def with_unit(self, samples: list[float]) -> str:
        space = "" if self.unit[0] in "/%" else " "
        return f"{self.figure(samples)}{space}{self.unit}"


METRICS = {
    "throughput": Metric("Throughput", "/s", higher_is_better=True),
    "cpu_us": Metric("CPU per request", "µs"),
    "instructions": Metric("Work per request", "instructions"),
    "p99_ms": Metric("p99 latency", "ms"),
    "p999_ms": Metric("p99.9 latency", "ms"),
    "send_delay_ms": Metric("p99 delay of the load generator", "ms", is_compared=False),
    "hit_percent": Metric("Hit ratio", "%", higher_is_better=True),
    "miss_percent": Metric("Miss ratio", "%"),
    "recall_percent": Metric("Recall of the 10 nearest", "%", higher_is_better=True),
    "item_bytes": Metric("Memory per item", "bytes"),
    "resident_mb": Metric("Resident memory", "MB"),
    "peak_mb": Metric("Peak resident memory", "MB"),
    "file_mb": Metric("Size of the file", "MB"),
    "read_bytes": Metric("Disk reads per request", "bytes"),
    "write_bytes": Metric("Disk writes per request", "bytes"),
    "amplification": Metric("Write amplification", "times"),
    "fill_percent": Metric("Part of the device in use", "%", is_compared=False),
    "peak_percent": Metric("Peak resident memory, relative to `maxmemory`", "%"),
    "save_percent": Metric("Peak memory, relative to the start of the save", "%"),
    "seconds": Metric("Duration", "s"),
    "cpu_seconds": Metric("CPU time", "s"),
    "tool_mb": Metric("Peak resident memory of the tool", "MB", is_compared=False),
    "form_seconds": Metric("Time to form", "s"),
    "idle_percent": Metric("Idle CPU per node", "%"),
    "bus_kb": Metric("Bus traffic sent per node", "kB/s"),
    "recovery_seconds": Metric("Recovery from a lost zone", "s"),
    "outage_ms": Metric("Write outage", "ms"),
    "lost_writes": Metric("Acknowledged writes lost in all rounds together", "writes",
                          is_compared=False, is_total=True),
}


@dataclass(frozen=True)
class Comparison:
    """Compares the samples of one server with those of its baseline."""

    metric: Metric
    ours: list[float]
    baseline: list[float]
    baseline_name: str
    # The ratio is above 1 if the baseline is worse.
    estimate: Estimate

    def describe(self) -> str:
        """Returns the verdict, the ratio and its confidence interval."""
        def bound(value: float) -> str:
            # The digits must show on which side of 1 the bound is.
            return f"{value:.3f}" if round(value, 2) == 1 else f"{value:.2f}"

        estimate = self.estimate
        if len(self.ours) == 1:
            interval = "one round"
        elif estimate.high > 1000:
            interval = "too noisy"
        else:
            interval = f"{bound(estimate.low)}–{bound(estimate.high)}"
        return f"{estimate.verdict.value}: {estimate.ratio:.2f} ({interval})"


def compare(servers: dict, key: str, name: str, baselines: list[str]) -> Comparison | None:
    """Compares server `name` with each of `baselines`, and returns the least favorable result.

    The server therefore wins only if it beats every baseline, and loses if any baseline beats it.
    """
    def compare_with(other: str) -> Comparison:
        ours, theirs = servers[name][key], servers[other][key]
        pair = (ours, theirs) if metric.higher_is_better else (theirs, ours)
        return Comparison(metric, ours, theirs, other, estimate_ratio(*pair))

    def rank(comparison: Comparison) -> tuple:
        verdict = comparison.estimate.verdict
        return verdict is Verdict.WIN, verdict is Verdict.TIE, comparison.estimate.ratio

    metric = METRICS[key]
    if not metric.is_compared or not baselines:
        return None
    return min(map(compare_with, baselines), key=rank)


def comparisons(servers: dict, key: str, is_sweep: bool) -> dict[str, Comparison]:
    """Returns the comparisons of one cell and metric, by the name of the compared server."""
    first, *others = servers
    if is_sweep:
        found = {name: compare(servers, key, name, [first]) for name in others}
    else:
        found = {first: compare(servers, key, first, others)}
    return {name: comparison for name, comparison in found.items() if comparison}


def metric_keys(servers: dict) -> list[str]:
    return list(next(iter(servers.values())))


def number(value: float) -> str:
    """Formats a value with three significant digits."""
    value = float(f"{value:.3g}")
    if abs(value) >= 100:
        return f"{value:,.0f}"
    return f"{value:#.3g}"
