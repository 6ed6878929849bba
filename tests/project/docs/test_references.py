"""Check that the commands, files and names in the documentation exist. `make docs` checks anchors and navigation."""

import re
import shlex
from itertools import takewhile

import click
import pytest

from scripts.generate import ROOT
from shampoo_queue import contract
from shampoo_queue.cli.root import shampoo
from shampoo_queue.conductor.agents import PRESETS
from tests.cli.helpers import walk
from tests.project.docs.pages import PAGES, find_blocks, find_commands


def check_syntax(arguments: list[str], command: click.Command = shampoo, parent: click.Context | None = None) -> None:
    """Raise `UsageError` for an unknown command or option, or a surplus argument. Values may be placeholders."""
    context = click.Context(command, parent, **command.context_settings)
    _, remaining, _ = command.make_parser(context).parse_args(list(arguments))
    if not remaining:
        return
    if not isinstance(command, click.Group):
        raise click.UsageError(f"unexpected arguments: {remaining}")
    _, subcommand, remaining = command.resolve_command(context, remaining)
    assert subcommand
    check_syntax(remaining, subcommand, context)


@pytest.mark.parametrize("line", ["statsu", "job list --statsu failed", "job show A B"])
def test_syntax_check_rejects_mistakes(line: str) -> None:
    with pytest.raises(click.UsageError):
        check_syntax(line.split())


@pytest.mark.parametrize("page", PAGES)
def test_commands_exist(page: str) -> None:
    inline = map(shlex.split, re.findall(r"`shampoo ([^`]+)`", PAGES[page]))
    for arguments in [*inline, *find_commands(page, "shampoo")]:
        check_syntax(list(takewhile(lambda word: word not in ("|", ">", "&"), arguments)))
    targets = re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text("utf-8"), re.MULTILINE)
    assert set(re.findall(r"(?:`|^)make ([a-z-]+)", PAGES[page], re.MULTILINE)) <= set(targets)


@pytest.mark.parametrize(
    "path",
    [
        "",
        "call",
        "work",
        "pump",
        "conduct",
        "serve",
        "schedule add",
        "job retry",
        "token issue",
        "kind limit",
        "history",
    ],
)
def test_help_has_valid_examples(path: str) -> None:
    command = dict(walk(shampoo))[tuple(path.split())]
    examples = re.findall(r"^ +shampoo (.*)", str(command.help).replace("\\\n", " "), re.MULTILINE)
    assert any(example.startswith(path) for example in examples)
    for example in examples:
        check_syntax(shlex.split(example))


@pytest.mark.parametrize("page", ["README.md", "docs/tutorial.md", "docs/tutorial-tools.md", "docs/how-to/agents.md"])
def test_first_commands_have_no_comments(page: str) -> None:
    """In macOS's default shell, zsh, a pasted `#` is an ordinary argument."""
    blocks = [*find_blocks(page, "sh"), *find_blocks(page, "console")]
    assert blocks
    assert re.findall(r"(?:^|\s)#.*", "".join(blocks)) == []


@pytest.mark.parametrize("page", PAGES)
def test_files_exist(page: str) -> None:
    for path in re.findall(r"`((?:shampoo_queue|lua|deploy|examples|benchmarks|tests)/[\w./-]*)`", PAGES[page]):
        assert (ROOT / path).exists()
    for link in re.findall(r"\]\(([\w./-]+)[#)]", PAGES[page]):
        assert ((ROOT / page).parent / link).exists()


def test_pages_that_the_readme_links_to_need_no_site_build() -> None:
    linked = re.findall(r"\]\(([\w./-]+\.md)[#)]", PAGES["README.md"])
    assert "docs/reference/tools.md" in linked
    filled_section = re.compile(r"<!-- \w+: \S+ -->\s*([^<\s].*?)<!-- end -->", re.DOTALL)
    # Other comments are placeholders. The rest are the site's directives, admonitions, tabs, snippets and attributes.
    site_only = re.compile(r"<!--.*|^ *(?::::|!!!|\?\?\?\+?|===|--8<--) .*|\{(?::| ?[.#])[^{}\n]+\}", re.MULTILINE)
    for page in ("README.md", *linked):
        text = filled_section.sub(r"\1", (ROOT / page).read_text("utf-8"))
        prose = re.sub(r"```.*?```|`[^`]+`", "code", text, flags=re.DOTALL)
        assert site_only.findall(prose) == [], page


@pytest.mark.costly
def test_every_environment_variable_is_documented() -> None:
    source = "".join(path.read_text("utf-8") for path in (ROOT / "shampoo_queue").rglob("*.py"))
    variable = re.compile(r"\bSHAMPOO_[A-Z_]+")
    assert set(variable.findall(PAGES["docs/reference/configuration.md"])) == set(variable.findall(source))


def test_readme_lists_each_tool_with_its_arguments() -> None:
    rows = dict(re.findall(r"^\| `(\w+)` \| .* \| (.*) \|$", PAGES["README.md"], re.MULTILINE))
    assert rows == {
        tool.name: ", ".join([f"**`{name}`**" for name in tool.required] + [f"`{name}`" for name in tool.optional])
        for tool in contract.TOOLS
    }


def test_guide_shows_the_commands_of_each_agent() -> None:
    for name, preset in PRESETS.items():
        assert f"| `{name}` | `{preset.code}` | `{preset.review}` |" in PAGES["docs/how-to/agents.md"]


def test_index_lists_every_page_in_the_order_of_the_navigation() -> None:
    navigation = re.findall(r"^ +- (\S+\.md)$", (ROOT / "mkdocs.yml").read_text("utf-8"), re.MULTILINE)
    assert re.findall(r"^[|-] \[.*?\]\((.*?)\)", PAGES["docs/index.md"], re.MULTILINE) == navigation
