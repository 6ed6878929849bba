"""The tool catalogue page and its search."""

import json
import re
import shlex

import pytest

from shampoo_queue import contract
from shampoo_queue.contract.errors import ERRORS_BY_CODE
from shampoo_queue.server.ui import catalogue
from tests.server.ui.helpers import Browser, ParsedPage
from tests.support.cli import Cli
from tests.support.queue import Queue


def list_visible(html: str) -> list[str]:
    """Return the names of the visible tools."""
    articles = [attributes for tag, attributes in ParsedPage(html).tags if tag == "article"]
    assert len(articles) == len(contract.ALL_TOOLS)
    return [attributes["id"] for attributes in articles if "hidden" not in attributes]


def get_section(html: str, tool: str) -> str:
    return ParsedPage(html[html.index(f'<article class="panel tool" id="{tool}"') :].partition("</article>")[0]).text


def test_catalogue_is_public_and_valid(anonymous: Browser) -> None:
    response = anonymous.get("/tools")
    assert response.status_code == 200
    assert ParsedPage(response.text).problems == []
    assert response.headers["content-security-policy"].startswith("default-src 'none'")
    assert "9 documented tools" in response.text


@pytest.mark.parametrize("tool", contract.ALL_TOOLS, ids=lambda tool: tool.name)
def test_each_tool_is_fully_described(anonymous: Browser, tool: contract.Tool) -> None:
    text = get_section(anonymous.get("/tools").text, tool.name)
    for expected in (tool.access, tool.summary, tool.boundaries, tool.lifecycle, *tool.events, *tool.result_keys):
        assert expected.replace("`", "") in text
    for name, schema in contract.argument_schema(tool)["properties"].items():
        assert name in text
        for value in re.findall(r'"(?:maxLength|maximum)": (\d+)', json.dumps(schema)):
            assert f"{int(value):,}" in text, f"{name} has a limit"
        for choice in re.findall(r'"enum": \[(.*?)\]', json.dumps(schema)):
            assert all(item.strip('" ') in text for item in choice.split(","))
    for code in tool.error_codes:
        assert code in text
        assert ERRORS_BY_CODE[code].base_message in text
    for interface in ("HTTP", "Python", "Command line", "MCP"):
        assert interface in text
    for call in (
        f"/v1/tools/{tool.name}",
        f"client.{tool.name}(" if tool in contract.TOOLS else f"client.call({tool.name!r}, ",
        f"shampoo call {tool.name} ",
        f'"name": "{tool.name}"',
    ):
        assert call in text


def test_backticks_are_rendered(anonymous: Browser) -> None:
    html = anonymous.get("/tools").text
    assert "`" not in ParsedPage(html).text
    assert html.count("<h4>Errors</h4>") == len(contract.ALL_TOOLS)


def test_common_errors_are_listed(anonymous: Browser) -> None:
    html = anonymous.get("/tools").text
    common = ParsedPage(
        html[html.index('<section class="panel tool" id="every-tool"') :].partition("</section>")[0]
    ).text
    for code in contract.COMMON_ERRORS:
        assert code in common
        assert str(ERRORS_BY_CODE[code].http_status) in common
        assert ERRORS_BY_CODE[code].base_message in common


@pytest.mark.costly
@pytest.mark.parametrize(
    "query, expected",
    [
        ("", [tool.name for tool in contract.ALL_TOOLS]),
        ("lease_seconds", ["job_claim", "job_renew"]),
        ("NOTHING_UNDER_REVIEW", ["lane_review"]),
        ("decision request-changes", ["lane_review"]),
        ("result_commit", ["lane_list", "lane_merge", "lane_get"]),
        ("xyzzy", []),
        ('"><script>', []),
    ],
)
def test_search_matches_all_words(anonymous: Browser, query: str, expected: list[str]) -> None:
    response = anonymous.client.get("/tools", params={"q": query})
    assert list_visible(response.text) == expected
    assert ParsedPage(response.text).problems == []
    assert f"{len(expected)} {'tool' if len(expected) == 1 else 'tools'}" in response.text


def test_long_query_is_truncated(anonymous: Browser) -> None:
    assert f'value="{"x" * 200}"' in anonymous.client.get("/tools", params={"q": "x" * 5_000}).text


def test_curl_examples_match_the_contract() -> None:
    for entry in map(catalogue.Entry, contract.ALL_TOOLS):
        call, result = entry.examples["HTTP"]
        body = call.partition("-d ")[2].strip("'")
        assert json.loads(body) == entry.tool.example
        assert json.loads(result) == entry.tool.example_result


def test_review_example_names_a_caller_who_may_approve(queue: Queue) -> None:
    boss = queue.principal("conductor-1", "p", conductor=True)
    queue.principal("worker-1", "p")
    lane_id = boss.lane_create(quorum_id=queue.shampoo.registry.quorum_open("p")).lane_id
    boss.lane_review(lane_id=lane_id, decision="submit")
    command, _ = catalogue.Entry(contract.BY_NAME["lane_review"]).examples["Command line"]
    Cli(queue).done(*shlex.split(command.replace("<uuid>", lane_id))[1:])
    assert boss.lane(lane_id).review_state == "approved"
