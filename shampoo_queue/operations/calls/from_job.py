"""The arguments `from_job` and `fence`, with which a call of a tool names the claim that makes it."""

from collections.abc import Mapping
from typing import Any

from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.contract.text import encode_id

CLAIMS_PROJECT = "*"  # for a script, in place of a project: that of the claimed job


def check_claim(fields: dict[str, Any], arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Return a tool's validated ``fields``, with the project that its claim implies. ``arguments`` are the raw ones."""
    if "from_job" not in fields:
        for name in fields.keys() & {"fence", "key"}:
            raise InvalidArgument(f"{name} needs from_job, the ID of the claimed job that makes this call")
        return fields
    fields["from_job"] = encode_id(fields["from_job"])
    # An empty project is not among the fields, and means untagged.
    if all(arguments.get(name) is None for name in ("project", "lane_id", "batch_id")):
        fields["project"] = CLAIMS_PROJECT
    return fields


def require_fence(fields: Mapping[str, Any]) -> None:
    """Raise `InvalidArgument` unless a fence has come among the arguments, or with the call."""
    if "fence" not in fields:
        raise InvalidArgument("from_job needs the fence of your claim, which job_claim and job_get return")


def drop_claim(fields: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return what identifies a call. A later claim may retry it under the same request ID."""
    if "from_job" not in fields:
        return fields
    identity = {name: value for name, value in fields.items() if name not in ("from_job", "fence", "default_key")}
    if identity.get("project") == CLAIMS_PROJECT:
        del identity["project"]
    return identity
