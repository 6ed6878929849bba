"""Draw sampled stacks as a flame graph: an SVG that stands still and asks nobody for anything."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from html import escape

from benchmarks.budget_stacks import KERNEL, PARTS, Stack, part_of

WIDTH, ROW, LETTER = 1200.0, 17, 6.3  # pixels
LEAST = 1.5  # pixels of a frame that is drawn
LEGEND = 4  # parts in a line
COLOURS = ("#e6a15c", "#d9c25a", "#9fc26b", "#6bb98a", "#5fb3b3", "#6f9fd8", "#8f8fe0", "#b58ad6", "#d68ab5", "#b9b9b9")
OF_PART = dict(zip([*PARTS, KERNEL], (*COLOURS, "#e08a7a"), strict=True))


@dataclass
class Frame:
    """One frame, with what it and all that it calls spent, by its stack's part."""

    name: str
    us: float = 0.0
    part: str = ""
    calls: dict[str, Frame] = field(default_factory=dict)

    def add(self, stack: Stack, us: float, outer: Stack = ()) -> None:
        self.us += us
        if stack:
            here = (*outer, stack[0])
            below = self.calls.setdefault(stack[0], Frame(stack[0], part=part_of(here)))
            below.add(stack[1:], us, here)


def drawn(title: str, stacks: Mapping[Stack, float]) -> str:
    """Draw stacks, each with its microseconds a job: the outermost frame at the top, as wide as what it spent."""
    root = Frame(title)
    for stack, us in stacks.items():
        root.add(stack, us)
    boxes = list(_boxes(root, 0.0, 0, WIDTH / root.us, root.us))
    top = 26 + ROW * -(-len(OF_PART) // LEGEND)
    height = top + ROW * (1 + max(depth for depth, _ in boxes)) + 6
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH:.0f} {height}" font-family="monospace"'
            ' font-size="11">',
            f"<title>{escape(title)}</title>",
            '<rect width="100%" height="100%" fill="#fff"/>',
            f'<text x="4" y="15" font-size="13">{escape(title)}</text>',
            *_legend(),
            f'<g transform="translate(0 {top})" stroke="#fff" stroke-width=".5">',
            *(box for _, box in boxes),
            "</g>",
            "</svg>\n",
        ]
    )


def _legend() -> Iterator[str]:
    for n, (part, colour) in enumerate(OF_PART.items()):
        x, y = 4 + n % LEGEND * WIDTH / LEGEND, 22 + ROW * (n // LEGEND)
        yield f'<rect x="{x:.0f}" y="{y}" width="11" height="11" fill="{colour}"/>'
        yield f'<text x="{x + 16:.0f}" y="{y + 10}">{escape(part)}</text>'


def _boxes(frame: Frame, x: float, depth: int, scale: float, whole: float) -> Iterator[tuple[int, str]]:
    width = frame.us * scale
    if width < LEAST:
        return
    told = f"{frame.name}: {frame.us:.1f} µs, {100 * frame.us / whole:.1f} %"
    letters = int((width - 4) / LETTER)
    short = frame.name.rpartition(":")[2] if len(frame.name) > letters else frame.name
    label = short if len(short) <= letters else f"{short[: letters - 1]}…" if letters > 3 else ""
    colour = OF_PART.get(frame.part, "#eee")
    yield (
        depth,
        f'<g><title>{escape(told)}</title><rect x="{x:.1f}" y="{depth * ROW}" width="{width:.1f}" height="{ROW}"'
        f' fill="{colour}"/>'
        + (f'<text x="{x + 2:.1f}" y="{depth * ROW + 12}" stroke="none">{escape(label)}</text>' if label else "")
        + "</g>",
    )
    for below in sorted(frame.calls.values(), key=lambda one: one.name):
        yield from _boxes(below, x, depth + 1, scale, whole)
        x += below.us * scale
