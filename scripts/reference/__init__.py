"""Render the reference pages of the docs from the code that they tell of.

`pages` gives every file below ``docs/reference``; ``make generate`` writes them, and ``make verify`` compares them.
"""

from __future__ import annotations

from scripts.reference import commands, contract, library, server

FOLDER = "docs/reference"


def pages() -> dict[str, str]:
    """Give every page: its path below the root of the project, and its text."""
    rendered = {
        "tools": contract.tools(),
        "refusals": contract.refusals(),
        "limits": contract.limits(),
        "settings": contract.settings(),
        "events": contract.events(),
        "keys": contract.dictionary(),
        "reasons": contract.reasons(),
        "commands": commands.commands(),
        "environment": commands.environment(),
        "library": library.library(),
        "http": server.http(),
        "metrics": server.measured(),
    }
    mark = "<!-- Generated: change the code, then run `make generate`. -->\n\n"
    return {f"{FOLDER}/{name}.md": mark + text.strip() + "\n" for name, text in rendered.items()}
