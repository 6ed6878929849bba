"""Read the Markdown files and the examples in them."""

from __future__ import annotations

import re
import shlex

from scripts.generate import ROOT

PAGES = {
    path.relative_to(ROOT).as_posix(): path.read_text("utf-8")
    for pattern in ("*.md", "[!.]*/README.md", "docs/**/*.md")
    for path in sorted(ROOT.glob(pattern))
}


def find_blocks(page: str, language: str) -> list[str]:
    """Return the contents of a page's fenced code blocks in one language."""
    return re.findall(rf"^```{language}\b[^\n]*\n(.*?)^```$", PAGES[page], re.DOTALL | re.MULTILINE)


def find_printed(program: str) -> str:
    """Return the output that the comments after a program's `print` calls promise."""
    return "".join(re.findall(r"print\(.*\)  # (.*\n)", program))


def find_commands(page: str, program: str) -> list[list[str]]:
    """Return the arguments of each line in a page's shell blocks that runs `program`."""
    script = "".join(find_blocks(page, "sh")).replace("\\\n", " ")
    lines = re.findall(rf"^(?:\w+=.* )?{program} (.*)", script, re.MULTILINE)
    return [shlex.split(line, comments=True) for line in lines]
