"""Charts as SVG. The output is reproducible, so a test can match it to the published data."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from html import escape
from itertools import count

COLOURS = ("#0072b2", "#d55e00", "#555555", "#009e73", "#cc79a7")
WIDTH, HEIGHT = 320, 300  # of one panel
LEFT, RIGHT, TOP, BOTTOM = 55, 295, 40, 220
GRID_LINES_MAX = 5
COLUMNS = 3
BARS_LEFT, BARS_RIGHT, BAR_HEIGHT = 200, 740, 8


@dataclass(frozen=True, slots=True)
class Line:
    label: str
    values: Sequence[float]
    dashed: bool = False


@dataclass(frozen=True, slots=True)
class Panel:
    title: str
    ticks: Sequence[str]
    lines: Sequence[Line]


def svg(panels: Sequence[Panel], x_label: str) -> str:
    """Render the panels in rows, with the first panel's legend below them."""
    legend = panels[0].lines
    width = WIDTH * max(min(len(panels), COLUMNS), len(legend))
    height = HEIGHT * len(panels[::COLUMNS])
    parts = _canvas(width, height)
    for index, panel in enumerate(panels):
        x, y = index % COLUMNS * WIDTH, index // COLUMNS * HEIGHT
        parts += [f'<g transform="translate({x} {y})">', *_panel(panel, x_label), "</g>"]
    for index, line in enumerate(legend):
        x, y = index * WIDTH + 20, height - 16
        parts.append(_stroke([(x, y), (x + 24, y)], COLOURS[index], dashed=line.dashed))
        parts.append(_text(x + 30, y + 4, line.label, "start"))
    return "\n".join([*parts, "</svg>\n"])


def bars(panel: Panel, x_label: str, baseline: str) -> str:
    """Render ratios as a group of horizontal bars for each tick. `baseline` labels the ratio 1."""
    top = int(max(value for line in panel.lines for value in line.values)) + 1
    unit, group = (BARS_RIGHT - BARS_LEFT) / top, BAR_HEIGHT * (len(panel.lines) + 1)
    bottom = TOP + group * len(panel.ticks)
    parts = _canvas(BARS_RIGHT + 20, bottom + 45)
    parts.append(_text(BARS_LEFT - 8, TOP - 16, panel.title + " ...", "end"))
    parts.append(_text((BARS_LEFT + BARS_RIGHT) / 2, bottom + 36, x_label))
    for level in range(top + 1):
        x = BARS_LEFT + level * unit
        parts += [_stroke([(x, TOP), (x, bottom)], "#eeeeee"), _text(x, bottom + 16, str(level))]
    for row, tick in enumerate(panel.ticks):
        parts.append(_text(BARS_LEFT - 8, TOP + (row + 0.5) * group, tick, "end"))
    legend = [BARS_LEFT + 120 * index for index in range(len(panel.lines) + 1)]
    for index, line in enumerate(panel.lines):
        parts.append(_bar(legend[index + 1], TOP - 24, 24, COLOURS[index]))
        parts.append(_text(legend[index + 1] + 30, TOP - 16, line.label, "start"))
        for row, value in enumerate(line.values):
            y = TOP + row * group + index * BAR_HEIGHT
            parts.append(_bar(BARS_LEFT, y, value * unit, COLOURS[index]))
    parts += [
        _stroke([(BARS_LEFT + unit, TOP), (BARS_LEFT + unit, bottom)], "black", dashed=True),
        _stroke([(legend[0], TOP - 20), (legend[0] + 24, TOP - 20)], "black", dashed=True),
        _text(legend[0] + 30, TOP - 16, baseline, "start"),
    ]
    return "\n".join([*parts, "</svg>\n"])


def _canvas(width: int, height: int) -> list[str]:
    return [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" '
        'font-family="sans-serif" font-size="12">',
        '<rect width="100%" height="100%" fill="white"/>',
    ]


def _bar(x: int, y: int, width: float, colour: str) -> str:
    return f'<rect x="{x}" y="{y}" width="{width:.1f}" height="{BAR_HEIGHT}" fill="{colour}"/>'


def _panel(panel: Panel, x_label: str) -> Iterator[str]:
    highest = max((value for line in panel.lines for value in line.values), default=0)
    steps = (digit * 10**power for power in count(3) for digit in (1, 2, 5))
    step = next(step for step in steps if step * GRID_LINES_MAX > highest)
    top = step * (int(highest // step) + 1)
    spacing = (RIGHT - LEFT) / max(len(panel.ticks) - 1, 1)

    def y_of(value: float) -> float:
        return float(BOTTOM - (BOTTOM - TOP) * value / top)

    yield _text((LEFT + RIGHT) / 2, TOP - 18, panel.title)
    yield _text((LEFT + RIGHT) / 2, BOTTOM + 36, x_label)
    for level in range(0, top + 1, step):
        yield _stroke([(LEFT, y_of(level)), (RIGHT, y_of(level))], "#eeeeee")
        label = f"{level / 1e6:g}M" if top >= 1e6 else f"{level / 1e3:g}k"
        yield _text(LEFT - 8, y_of(level) + 4, label if level else "0", "end")
    for index, tick in enumerate(panel.ticks):
        yield _text(LEFT + index * spacing, BOTTOM + 18, tick)
    for line, colour in zip(panel.lines, COLOURS, strict=False):
        points = [(LEFT + index * spacing, y_of(value)) for index, value in enumerate(line.values)]
        yield _stroke(points, colour, dashed=line.dashed)


def _stroke(points: Sequence[tuple[float, float]], colour: str, *, dashed: bool = False) -> str:
    path = " ".join(f"{x:.1f},{y:.1f}" for x, y in points)
    dashes = ' stroke-dasharray="6 4"' * dashed
    return f'<polyline points="{path}" fill="none" stroke="{colour}" stroke-width="2"{dashes}/>'


def _text(x: float, y: float, text: str, anchor: str = "middle") -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}">{escape(text)}</text>'
