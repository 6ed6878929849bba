"""The OpenAPI document is complete and consistent."""

import json
import re
from typing import Any

import pytest
from jsonschema import Draft202012Validator  # type: ignore[import-untyped]

from shampoo_queue import contract
from shampoo_queue.contract import errors
from shampoo_queue.server.openapi import build_document
from tests.server.helpers import (
    CLAIM,
    CREATE,
)

DOCUMENT = build_document(contract.ALL_TOOLS)


def resolve(reference: str) -> Any:
    node = DOCUMENT
    for name in reference.removeprefix("#/").split("/"):
        node = node[name]
    return node


def test_all_references_resolve() -> None:
    references = re.findall(r'"\$ref": "([^"]+)"', json.dumps(DOCUMENT))
    assert references
    assert all(map(resolve, references))


@pytest.mark.parametrize("tool", contract.ALL_TOOLS, ids=lambda tool: tool.name)
def test_operation_has_every_error_and_valid_examples(tool: contract.Tool) -> None:
    operation = DOCUMENT["paths"][f"/v1/tools/{tool.name}"]["post"]
    assert operation["operationId"] == tool.name
    for code in (*contract.COMMON_ERRORS, *tool.error_codes, *errors.REQUEST_ERRORS):
        response = operation["responses"][str((errors.ERRORS_BY_CODE | errors.REQUEST_ERRORS)[code].http_status)]
        response = resolve(response["$ref"]) if "$ref" in response else response
        schema = response["content"]["application/json"]["schema"]
        Draft202012Validator(schema).validate({"error": {"code": code, "message": ""}})
    for body in (operation["requestBody"], operation["responses"]["200"]):
        media = body["content"]["application/json"]
        Draft202012Validator(media["schema"] | {"components": DOCUMENT["components"]}).validate(media["example"])


def test_create_and_claim_link_to_complete_and_release() -> None:
    for path in (CREATE, CLAIM):
        links = DOCUMENT["paths"][path]["post"]["responses"]["200"]["links"]
        assert {link["operationId"] for link in links.values()} == {"job_complete", "job_release"}
