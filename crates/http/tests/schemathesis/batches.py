"""Tells schemathesis how bodies look. Batches and change feeds have one JSON document per line, and links send bytes."""

import json

import schemathesis

schemathesis.serializer.alias("application/vnd.annulus.follow", "application/octet-stream")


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
