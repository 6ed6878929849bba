"""Read the Markdown files and the examples in them."""

import re
import shlex

from scripts.generate import ROOT

PAGES = {
    path.relative_to(ROOT).as_posix(): path.read_text("utf-8")
    for pattern in ("*.md", "[!.]*/README.md", "docs/**/*.md", "[!.]*/*/README.md", "lua/*.md")
    for path in sorted(ROOT.glob(pattern))
}


def find_section(page: str, heading: str | None) -> str:
    """Return the text between a heading and the next heading of any level. Without a heading, return the whole page."""
    if heading is None:
        return PAGES[page]
    # Blank out the code, so that a comment in it does not pass for a heading. Positions stay the same.
    prose = re.sub(r"^```.*?^```$", lambda block: " " * len(block[0]), PAGES[page], flags=re.DOTALL | re.MULTILINE)
    sections = list(re.finditer(rf"^#+ {re.escape(heading)}\n(.*?)(?=^#+ |\Z)", prose, re.DOTALL | re.MULTILINE))
    assert len(sections) == 1, f"{page} has {len(sections)} sections named {heading!r}"
    start, end = sections[0].span(1)
    return PAGES[page][start:end]


def find_blocks(page: str, language: str, *, heading: str | None = None, title: str | None = None) -> list[str]:
    """Return the contents of a page's fenced code blocks in one language, or only those with a heading or a title."""
    attributes = r"[^\n]*" if title is None else re.escape(f' title="{title}"')
    pattern = rf"^```{language}\b{attributes}\n(.*?)^```$"
    return re.findall(pattern, find_section(page, heading), re.DOTALL | re.MULTILINE)


def find_block(page: str, language: str, *, heading: str | None = None, title: str | None = None) -> str:
    """Return the only block that `find_blocks` finds."""
    blocks = find_blocks(page, language, heading=heading, title=title)
    assert len(blocks) == 1, f"{page} has {len(blocks)} {language} blocks with {heading=} and {title=}"
    return blocks[0]


def find_printed(program: str) -> str:
    """Return the output that the comments after a program's `print` calls promise."""
    return "".join(re.findall(r"print\(.*\)  # (.*\n)", program))


def find_commands(page: str, program: str, *, heading: str | None = None) -> list[list[str]]:
    """Return the arguments of each line in a page's shell blocks that runs `program`."""
    script = "".join(find_blocks(page, "sh", heading=heading)).replace("\\\n", " ")
    lines = re.findall(rf"^(?:\w+=.* )?{program} (.*)", script, re.MULTILINE)
    return [shlex.split(line, comments=True) for line in lines]
