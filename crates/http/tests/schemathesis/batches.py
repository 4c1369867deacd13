"""Tells schemathesis how bodies look. Batches and change feeds have a JSON document per line, and links send bytes."""

import json
from typing import Any

import schemathesis

schemathesis.serializer.alias("application/vnd.annulus.follow", "application/octet-stream")


@schemathesis.hook
def before_load_schema(context: schemathesis.HookContext, raw_schema: dict[str, Any]) -> None:
    """Undoes two forms that only generators of clients need. Schemathesis would check less with them."""
    use_schemas_of_lines(raw_schema["paths"])
    r = raw_schema["components"]["parameters"]["r"]
    r.update(name=r["schema"]["propertyNames"]["const"], schema=r["schema"]["additionalProperties"])


def use_schemas_of_lines(part: object) -> None:
    if isinstance(part, dict):
        if "x-itemSchema" in part:
            part["schema"] = part.pop("x-itemSchema")
        for member in part.values():
            use_schemas_of_lines(member)


@schemathesis.serializer("application/x-ndjson")
def to_lines(context, value):
    return json.dumps(value).encode() + b"\n"


@schemathesis.deserializer("application/x-ndjson")
def from_lines(context, response):
    # An empty batch has no results.
    return json.loads(response.content.splitlines()[0]) if response.content else {"status": 200}


@schemathesis.hook
def before_call(context, case, kwargs):
    # A stream never ends, and schemathesis would wait for all of it.
    query = case.query or {}
    if case.operation.path == "/v1/changes/{bucket}" and query.get("mode") in ("poll", "stream"):
        case.query["mode"] = "page"
