"""Defines the metrics, and compares servers by the medians of their samples."""

from dataclasses import dataclass
from statistics import median


@dataclass(frozen=True)
class Metric:
    title: str
    unit: str
    higher_is_better: bool = False
    # Whether the metric describes the server. Other metrics are never wins or losses.
    is_compared: bool = True

    def with_unit(self, samples: list[float]) -> str:
        space = "" if self.unit[0] in "/%" else " "
        return f"{number(median(samples))}{space}{self.unit}"


METRICS = {
    "throughput": Metric("Throughput", "/s", higher_is_better=True),
    "cpu_us": Metric("CPU per request", "µs"),
    "p99_ms": Metric("p99 latency", "ms"),
    "p999_ms": Metric("p99.9 latency", "ms"),
    "send_delay_ms": Metric("p99 delay of the load generator", "ms", is_compared=False),
    "hit_percent": Metric("Hit ratio", "%", higher_is_better=True),
    "recall_percent": Metric("Recall of the 10 nearest", "%", higher_is_better=True),
    "item_bytes": Metric("Memory per item", "bytes"),
    "resident_mb": Metric("Resident memory", "MB"),
    "read_bytes": Metric("Disk reads per request", "bytes"),
    "write_bytes": Metric("Disk writes per request", "bytes"),
    "amplification": Metric("Write amplification", "times"),
    "fill_percent": Metric("Part of the device in use", "%", is_compared=False),
    "peak_percent": Metric("Peak resident memory, relative to `maxmemory`", "%"),
    "seconds": Metric("Duration", "s"),
}


@dataclass(frozen=True)
class Comparison:
    """Compares the samples of one server with those of its baseline."""

    metric: Metric
    ours: list[float]
    baseline: list[float]
    baseline_name: str

    @property
    def ratio(self) -> float:
        """Returns the ratio of the medians. It is above 1 if the baseline is worse."""
        ours, baseline = (max(median(samples), 1e-9) for samples in (self.ours, self.baseline))
        return round(ours / baseline if self.metric.higher_is_better else baseline / ours, 2)

    @property
    def is_loss(self) -> bool:
        return self.ratio < 1

    @property
    def ranges_overlap(self) -> bool:
        return min(self.ours) <= max(self.baseline) and min(self.baseline) <= max(self.ours)


def compare(servers: dict, key: str, name: str, baselines: list[str]) -> Comparison | None:
    """Compares server `name` with the best of `baselines`."""
    metric, present = METRICS[key], [other for other in baselines if other in servers]
    if not metric.is_compared or not present or name not in servers:
        return None
    choose = max if metric.higher_is_better else min
    best = choose(present, key=lambda other: median(servers[other][key]))
    return Comparison(metric, servers[name][key], servers[best][key], best)


def number(value: float) -> str:
    """Formats a value with three significant digits."""
    value = float(f"{value:.3g}")
    if abs(value) >= 100:
        return f"{value:,.0f}"
    return f"{value:#.3g}"


def spread(samples: list[float]) -> float:
    """Returns half of the range of the samples, relative to their median."""
    return (max(samples) - min(samples)) / 2 / (median(samples) or 1)
