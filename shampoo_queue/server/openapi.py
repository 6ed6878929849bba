"""Generate the OpenAPI 3.1 document from the tool table."""

import json
from collections.abc import Iterable, Mapping
from functools import partial
from typing import Any

from shampoo_queue.contract import COMMON_ERRORS, Tool, argument_schema, limit, result_schema
from shampoo_queue.contract.errors import ERRORS_BY_CODE, REQUEST_ERRORS
from shampoo_queue.version import __version__

Json = dict[str, Any]

_ERROR_TYPES = ERRORS_BY_CODE | REQUEST_ERRORS
_PROBE_ERRORS = ("bad_request", "method_not_allowed")
_ROUTE_ERRORS = (*_PROBE_ERRORS, "denied", "unavailable", "internal")
_CALL_ERRORS = (*_ROUTE_ERRORS, *REQUEST_ERRORS, *COMMON_ERRORS, "unknown_tool")
_EXAMPLE_ID = "7d0e7c0a-5a0e-4b3c-9a53-0d5d3f1f5f0e"
_EXAMPLE_TIME = "2026-01-31T12:00:00.000Z"
_STRING = {"type": "string"}
_STATUS_HEADERS = {401: ["WWW-Authenticate"], 405: ["Allow"], 429: ["Retry-After"], 503: ["Retry-After"]}

REQUEST_HEADERS: dict[str, Json] = {
    "X-Request-Id": {"description": "Identifies the request in the server log.", "schema": _STRING},
    "Idempotency-Key": {
        "description": "Makes the call safe to retry: a retry with the same key returns the original result.",
        "schema": _STRING | {"pattern": f"^[!-~]{{1,{limit('request_id')}}}$"},
    },
    "Shampoo-Fence": {
        "description": "The fencing token from job_claim. The call fails if the job has been claimed again since.",
        "schema": _STRING | {"pattern": "^-?[0-9]{1,18}$"},
    },
    "Shampoo-Holder": {
        "description": "A name for the calling process, recorded in history.",
        "schema": _STRING | {"maxLength": limit("project")},
    },
    "Prefer": {
        "description": "`wait=SECONDS` waits for a job to become available, for at most 30 seconds.",
        "schema": _STRING | {"examples": ["wait=1"]},
    },
}
RESPONSE_HEADERS: dict[str, Json] = {
    "X-Request-Id": REQUEST_HEADERS["X-Request-Id"],
    "Retry-After": {"description": "Seconds to wait.", "required": True, "schema": {"type": "integer", "minimum": 0}},
    "Allow": {"description": "The supported methods.", "required": True, "schema": _STRING},
    "WWW-Authenticate": {"required": True, "schema": _STRING | {"pattern": "^Bearer"}},
    "Shampoo-Fence": {
        "description": "The claim's fencing token. Send it when you complete or release the job.",
        "schema": {"type": "integer"},
    },
    "Shampoo-Attempt": {
        "description": "The number of this run. It is the result's `attempts`, unless `max_attempts` is over 5.",
        "schema": {"type": "integer", "minimum": 1},
    },
    "Idempotency-Replayed": {"description": "Marks the stored result of an earlier call.", "schema": {"const": "true"}},
    "Shampoo-Durability": {
        "description": "The durability that the write reached: `fsynced` or `replicated:N`. Absent for `memory`.",
        "schema": _STRING,
    },
    "Preference-Applied": {"description": "How long the claim was allowed to wait.", "schema": _STRING},
}


def build_document(tools: Iterable[Tool], root_path: str = "") -> Json:
    """Return the OpenAPI document for a server that offers these tools."""
    paths = {f"/v1/tools/{tool.name}": {"post": _describe_tool(tool)} for tool in tools} | _describe_server_paths()
    bearer_help = "A token from `shampoo token issue`. It determines the principal and profile."
    schemas: Json = {}
    shared_errors = _group_by_status(_CALL_ERRORS)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "shampoo_queue",
            "version": __version__,
            "description": "A distributed work queue. Each tool call is atomic. "
            'Errors have the form `{"error": {"code": ..., "message": ...}}`; match on `code`.',
            "license": {"name": "MIT", "identifier": "MIT"},
        },
        "servers": [{"url": root_path or "/"}],
        "security": [{"token": []}],
        "paths": json.loads(json.dumps(paths), object_hook=partial(_hoist_definitions, schemas)),
        "components": {
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer", "description": bearer_help}},
            "parameters": {name: {"name": name, "in": "header", **header} for name, header in REQUEST_HEADERS.items()},
            "headers": RESPONSE_HEADERS,
            "responses": {f"Status{status}": _describe_error(status, codes) for status, codes in shared_errors.items()},
            "schemas": schemas,
        },
    }


def _hoist_definitions(schemas: Json, node: Json) -> Json:
    """Move a node's ``$defs`` into ``schemas``, because OpenAPI resolves references from the document root."""
    schemas.update(node.pop("$defs", {}))
    if "$ref" in node:
        node["$ref"] = node["$ref"].replace("#/$defs/", "#/components/schemas/")
    return node


def _describe_tool(tool: Tool) -> Json:
    request_headers = ["X-Request-Id", "Shampoo-Holder"]
    response_headers = []
    if tool.writes:
        request_headers += ["Idempotency-Key", "Shampoo-Fence"]
        response_headers += ["Idempotency-Replayed", "Shampoo-Durability"]
    if tool.name == "job_claim":
        request_headers += ["Prefer"]
        response_headers += ["Shampoo-Fence", "Shampoo-Attempt", "Preference-Applied"]
    body = {"schema": argument_schema(tool), "example": _fill_placeholders(tool.example)}
    example = _fill_placeholders(tool.example_result)
    success = _describe_response("The tool's result.", result_schema(tool), response_headers, example=example)
    links = _describe_links(tool.name)
    if links:
        success["links"] = links
    return {
        "operationId": tool.name,
        "tags": ["tools"],
        "summary": tool.summary,
        "description": f"{tool.access}.\n\n{tool.boundaries}\n\n{tool.lifecycle}",
        "parameters": [{"$ref": f"#/components/parameters/{name}"} for name in request_headers],
        "requestBody": {"required": True, "content": {"application/json": body}},
        "responses": {"200": success, **_describe_errors((*_CALL_ERRORS, *tool.error_codes))},
    }


def _describe_links(tool: str) -> Json:
    """Describe the calls that can follow a tool, and the values they take from its response."""
    if tool in ("job_create", "job_claim"):
        job = {"job_id": "$response.body#/job_id"}
        fence = {}
        if tool == "job_claim":
            fence = {"parameters": {"Shampoo-Fence": "$response.header.Shampoo-Fence"}}
        return {
            "complete": {"operationId": "job_complete", "requestBody": job | {"outcome": "completed"}} | fence,
            "fail": {"operationId": "job_complete", "requestBody": job | {"outcome": "failed"}} | fence,
            "release": {"operationId": "job_release", "requestBody": job} | fence,
        }
    if tool == "lane_create":
        lane = {"lane_id": "$response.body#/lane_id"}
        return {
            "begin": {"operationId": "lane_set_state", "requestBody": lane | {"state": "in_progress"}},
            "submit": {"operationId": "lane_review", "requestBody": lane | {"decision": "submit"}},
            "skip": {"operationId": "lane_merge", "requestBody": lane | {"outcome": "skipped"}},
        }
    return {}


def _describe_errors(codes: Iterable[str]) -> Json:
    """Return one response per status, as a reference where a shared component has the same codes."""
    shared = _group_by_status(_CALL_ERRORS)
    responses = {}
    for status, group in sorted(_group_by_status(codes).items()):
        if group == shared.get(status):
            responses[str(status)] = {"$ref": f"#/components/responses/Status{status}"}
        else:
            responses[str(status)] = _describe_error(status, group)
    return responses


def _group_by_status(codes: Iterable[str]) -> dict[int, list[str]]:
    groups: dict[int, list[str]] = {}
    for code in sorted(set(codes)):
        groups.setdefault(_ERROR_TYPES[code].http_status, []).append(code)
    return groups


def _describe_error(status: int, codes: list[str]) -> Json:
    schema = _describe_object(error=_describe_object(code={"enum": codes}, message=_STRING))
    causes = "\n".join(f"- `{code}`: {_ERROR_TYPES[code].__doc__}" for code in codes)
    return _describe_response(causes, schema, _STATUS_HEADERS.get(status, ()))


def _describe_response(description: str, schema: Json, headers: Iterable[str] = (), **examples: Any) -> Json:
    media_type = "text/plain" if schema == _STRING else "application/json"
    return {
        "description": description,
        "headers": {name: {"$ref": f"#/components/headers/{name}"} for name in ("X-Request-Id", *headers)},
        "content": {media_type: {"schema": schema, **examples}},
    }


def _describe_object(**properties: Json) -> Json:
    return {"type": "object", "required": list(properties), "properties": properties, "additionalProperties": False}


def _fill_placeholders(example: Mapping[str, Any]) -> Any:
    return json.loads(json.dumps(dict(example)).replace("<uuid>", _EXAMPLE_ID).replace("<iso-8601>", _EXAMPLE_TIME))


def _describe_server_paths() -> Json:
    checks = {"type": "object", "additionalProperties": _STRING}
    readiness = _describe_object(status={"enum": ["ready", "not ready"]}, version=_STRING, checks=checks)
    liveness = _describe_object(status={"const": "live"}, version=_STRING)
    tools = _describe_object(tools={"type": "array"})
    public_errors = (*_ROUTE_ERRORS, "rate_limited")
    metrics_errors = (*_ROUTE_ERRORS, "unauthenticated", "rate_limited")
    operations = {
        "/v1/tools": _describe_get("list_tools", "List the tools and their schemas.", tools, public_errors),
        "/v1/openapi.json": _describe_get("openapi", "Get this document.", {"type": "object"}, public_errors),
        "/livez": _describe_get("livez", "Check that the process is running.", liveness, _PROBE_ERRORS),
        "/readyz": _describe_get("readyz", "Check that the server can handle calls.", readiness, _PROBE_ERRORS),
        "/metrics": _describe_get("metrics", "Get metrics. Requires the metrics scope.", _STRING, metrics_errors),
    }
    operations["/readyz"]["responses"]["503"] = _describe_response("A check failed.", readiness, ["Retry-After"])
    operations["/metrics"]["security"] = [{"token": []}]
    return {path: {"get": operation} for path, operation in operations.items()}


def _describe_get(name: str, summary: str, schema: Json, error_codes: Iterable[str]) -> Json:
    responses = {"200": _describe_response("Success.", schema), **_describe_errors(error_codes)}
    return {"operationId": name, "tags": ["server"], "summary": summary, "security": [], "responses": responses}
