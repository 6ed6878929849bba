"""Turn a program's output into the text that a terminal would leave on its screen."""

import re

# A CSI sequence, an OSC sequence such as a title or a link, a choice of character set, a return or a backspace.
_CONTROL = re.compile(r"(\x1b\[[0-?]*[ -/]*[@-~]|\x1b\][^\x07\x1b]*(?:\x07|\x1b\\)|\x1b[()][0-9A-Z]|[\r\x08])")
_TO_LINE_START = ("\r", "\x1b[G", "\x1b[0G", "\x1b[1G")
_ERASE_TO_END = ("\x1b[K", "\x1b[0K")
_ERASE_LINE = "\x1b[2K"


def render_output(output: str) -> str:
    """Apply the codes that rewrite a line, as a progress bar does. Drop colors, and moves to other lines."""
    return "\n".join(map(_render_line, output.split("\n")))


def _render_line(line: str) -> str:
    cells: list[str] = []
    column = 0
    for position, piece in enumerate(_CONTROL.split(line)):
        if position % 2 == 0:
            cells[column : column + len(piece)] = piece
            column += len(piece)
        elif piece in _TO_LINE_START:
            column = 0
        elif piece == "\x08":
            column = max(0, column - 1)
        elif piece in _ERASE_TO_END:
            del cells[column:]
        elif piece == _ERASE_LINE:
            cells.clear()
            column = 0
    return "".join(cells)
