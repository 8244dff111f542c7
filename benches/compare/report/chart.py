"""Draws the README's chart as SVG. The selection of cells does not depend on the results."""

from html import escape
from statistics import median

from .. import TSUBAME
from ..metrics import METRICS
from ..results import Results

SPEED = [("commands", "GET, depth 1"), ("commands", "SET, depth 16"),
         ("applications", "Job queue script, depth 16"), ("bullmq", "BullMQ jobs")]

# Each panel has a title and rows of suite, cell and metric.
PANELS = [
    ("Throughput (higher is better)", [(*cell, "throughput") for cell in SPEED]),
    ("CPU per request (lower is better)", [(*cell, "cpu_us") for cell in SPEED]),
    ("Open-loop p99 latency (lower is better)", [
        ("latency", "GET and SET, uniform, 10,000/s", "p99_ms"),
        ("latency", "GET and SET, Zipf, 20,000/s", "p99_ms"),
        ("latency", "Job queue script, 5,000/s", "p99_ms")]),
    ("Memory (lower is better)", [
        ("memory", "String of 32 bytes", "item_bytes"),
        ("memory", "Hash with 10 fields", "item_bytes"),
        ("memory-cases", "After deleting 90%, with defragmentation", "resident_mb")]),
]

COLORS = {TSUBAME: "#2f81f7", "Valkey": "#8b949e", "Redis": "#d18b47"}
MARGIN, PANEL_WIDTH, NAME_WIDTH, BAR_WIDTH, BAR_PITCH = 20, 410, 62, 240, 16
FOOTNOTE = "Bars show medians, and lines the range of the rounds. Each workload has its own scale."

# The chart has its own background, so it is readable if the page's theme differs from the system's.
STYLE = """<style>
text { font: 12px system-ui, "Segoe UI", Helvetica, Arial, sans-serif; fill: #1f2328 }
.title { font-size: 15px; font-weight: 600 }
.label { font-weight: 600 }
.note { fill: #59636e }
.background { fill: #ffffff; stroke: #d1d9e0 }
line { stroke: #1f2328 }
@media (prefers-color-scheme: dark) {
  text { fill: #f0f6fc }
  .note { fill: #9198a1 }
  .background { fill: #0d1117; stroke: #3d444d }
  line { stroke: #f0f6fc }
}
</style>"""


def render(results: Results) -> str:
    shapes, top = [], MARGIN
    for pair in PANELS[:2], PANELS[2:]:
        top = max(draw_panel(shapes, results, *panel, MARGIN + column * PANEL_WIDTH, top)
                  for column, panel in enumerate(pair)) + MARGIN
    shapes.append(text(MARGIN, top + 4, FOOTNOTE, "note"))
    width, height = 2 * (MARGIN + PANEL_WIDTH), top + MARGIN
    return "\n".join([
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" '
        f'viewBox="0 0 {width} {height}" role="img">',
        "<title>Tsubame, Valkey and Redis: selected benchmark results</title>",
        STYLE,
        f'<rect class="background" x="0.5" y="0.5" width="{width - 1}" height="{height - 1}" '
        'rx="6"/>',
        *shapes, "</svg>\n"])


def draw_panel(shapes: list[str], results: Results, title: str, rows: list, x: int, y: int) -> int:
    """Appends the shapes of a panel. Returns the position of its lower edge."""
    shapes.append(text(x, y + 14, title, "title"))
    y += 18
    for suite, cell, key in rows:
        if not (servers := results.cells(suite).get(cell)):
            continue
        shapes.append(text(x, y + 20, cell, "label"))
        y += 26
        largest = max(max(values[key]) for values in servers.values())
        for name, values in servers.items():
            shapes += bar(x, y, name, values[key], key, BAR_WIDTH / max(largest, 1e-9))
            y += BAR_PITCH
    return y


def bar(x: int, y: int, name: str, samples: list[float], key: str, scale: float) -> list[str]:
    left = x + NAME_WIDTH
    low, middle, high = (max(0, pick(samples) * scale) for pick in (min, median, max))
    return [
        text(x, y + 11, name, "note"),
        f'<rect x="{left}" y="{y + 1}" width="{middle:.1f}" height="12" fill="{COLORS[name]}"/>',
        f'<line x1="{left + low:.1f}" x2="{left + high:.1f}" y1="{y + 7}" y2="{y + 7}"/>',
        text(left + high + 6, y + 11, METRICS[key].with_unit(samples), "value"),
    ]


def text(x: float, y: float, content: str, style: str) -> str:
    return f'<text class="{style}" x="{x:.0f}" y="{y:.0f}">{escape(content)}</text>'
