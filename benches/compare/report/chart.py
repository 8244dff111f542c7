"""Draws the README's chart as SVG. The selection of cells does not depend on the results."""

from html import escape

from .. import TSUBAME
from ..inference import CONFIDENCE, EFFECT_MIN, average
from ..metrics import METRICS, comparisons
from ..results import Results

SPEED = [("commands", "GET, depth 1"), ("commands", "SET, depth 16"),
         ("applications", "Job queue script, depth 16"), ("bullmq", "BullMQ jobs")]

# Each panel has a title and rows of suite, cell and metric.
PANELS = [
    ("Throughput (higher is better)", [(*cell, "throughput") for cell in SPEED]),
    ("CPU per request (lower is better)", [(*cell, "cpu_us") for cell in SPEED]),
    ("Open-loop p99 latency (lower is better)", [
        ("latency", "GET and SET, Zipf, 20,000/s", "p99_ms"),
        ("latency", "Job queue script, 5,000/s", "p99_ms")]),
    ("Memory per real record (lower is better)", [
        ("memory", "Cities as hashes", "item_bytes"),
        ("memory", "Cities as JSON strings", "item_bytes"),
        ("memory", "API objects as JSON strings", "item_bytes")]),
]

COLORS = {TSUBAME: "#2f81f7", "Valkey": "#8b949e", "Redis": "#d18b47"}
MARGIN, PANEL_WIDTH, GUTTER, NAME_WIDTH, BAR_WIDTH, BAR_PITCH = 20, 400, 30, 62, 250, 16
FOOTNOTES = [
    "Each workload has its own scale. Depth is the length of the pipeline. A ratio above 1 favors "
    "Tsubame over the stronger peer.",
    f"The result is a tie if the {CONFIDENCE:.0%} confidence interval in parentheses includes 1, "
    f"or if the difference is below {EFFECT_MIN:.0%}.",
]

# The chart has its own background, so it is readable if the page's theme differs from the system's.
STYLE = """<style>
text { font: 12px system-ui, "Segoe UI", Helvetica, Arial, sans-serif; fill: #1f2328 }
.title { font-size: 15px; font-weight: 600 }
.label { font-weight: 600 }
.note, .tie { fill: #59636e }
.ahead { fill: #1a7f37 }
.behind { fill: #d1242f }
.ahead, .tie, .behind { text-anchor: end }
.background { fill: #ffffff; stroke: #d1d9e0 }
@media (prefers-color-scheme: dark) {
  text { fill: #f0f6fc }
  .note, .tie { fill: #9198a1 }
  .ahead { fill: #3fb950 }
  .behind { fill: #f85149 }
  .background { fill: #0d1117; stroke: #3d444d }
}
</style>"""


def render(results: Results) -> str:
    shapes, top = [], MARGIN
    for pair in PANELS[:2], PANELS[2:]:
        top = max(draw_panel(shapes, results, *panel, MARGIN + column * (PANEL_WIDTH + GUTTER), top)
                  for column, panel in enumerate(pair)) + MARGIN
    origins = sorted({results.origin(suite, cell) for _, rows in PANELS for suite, cell, _ in rows
                      if cell in results.cells(suite)})
    for line in *FOOTNOTES, f"Measured on {' and on '.join(origins)}." if origins else "":
        shapes.append(text(MARGIN, top + 4, line, "note"))
        top += BAR_PITCH
    width, height = 2 * (MARGIN + PANEL_WIDTH) + GUTTER, top + 4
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
        for comparison in comparisons(servers, key, is_sweep=False).values():
            style = comparison.estimate.verdict.value
            shapes.append(text(x + PANEL_WIDTH, y + 20, comparison.describe(), style))
        y += 26
        largest = max(average(values[key]) for values in servers.values())
        for name, values in servers.items():
            shapes += bar(x, y, name, values[key], key, BAR_WIDTH / largest)
            y += BAR_PITCH
    return y


def bar(x: int, y: int, name: str, samples: list[float], key: str, scale: float) -> list[str]:
    left, width = x + NAME_WIDTH, average(samples) * scale
    return [
        text(x, y + 11, name, "note"),
        f'<rect x="{left}" y="{y + 1}" width="{width:.1f}" height="12" fill="{COLORS[name]}"/>',
        text(left + width + 6, y + 11, METRICS[key].with_unit(samples), "value"),
    ]


def text(x: float, y: float, content: str, style: str) -> str:
    return f'<text class="{style}" x="{x:.0f}" y="{y:.0f}">{escape(content)}</text>'
