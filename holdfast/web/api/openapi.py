"""Writes the OpenAPI description. FastAPI describes the parameters, and msgspec the bodies."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec
from fastapi import FastAPI
from fastapi.openapi.utils import get_openapi
from msgspec import Struct

from holdfast.web.api.bodies import JSON

BYTES = {"type": "string", "format": "binary"}
TEXT = {"type": "string"}

_REFERENCE = "#/components/schemas/{name}"
_ERRORS = {
    400: "The request is not valid; `metadata.field` names the cause.",
    401: "The token is missing or not accepted.",
    403: "The identity lacks a grant, or the Host or Origin is foreign.",
    404: "The topic, group, partition or record does not exist.",
    408: "The body did not arrive in time.",
    409: "The state of the cluster does not allow the request.",
    413: "The body or a record is too large.",
    415: "The format or the encoding of the body is not supported.",
    422: "An `Idempotency-Key` was used before for a part of this atomic batch. Nothing was stored.",
    429: "A quota or a limit is used up. Retry after `Retry-After` seconds.",
    500: "The console or a broker failed.",
    503: "No broker can serve the request now. A write may have been done if the reason is OUTCOME_UNKNOWN.",
    504: "The brokers did not answer in time. A write may have been done.",
    507: "The brokers' storage is full.",
}
_RETRY_AFTER = {"Retry-After": {"required": True, "schema": {"type": "integer", "minimum": 1}}}

#: The schemas of the bodies that `describe` has seen, by name.
_schemas: dict[str, Any] = {}


class Problem(Struct):
    """An error of the bus. `reason` is stable; if `retriable`, the same request may succeed later."""

    reason: str
    message: str
    retriable: bool
    metadata: dict[str, str]


class Failure(Struct):
    """The body of every response that is not a success."""

    error: Problem


def describe(
    *,
    returns: Mapping[str, Any],
    takes: Mapping[str, Any] | None = None,
    optional: bool = False,
    empty: Mapping[int, str] | None = None,
) -> dict[str, Any]:
    """Return the arguments of a route that describe its bodies and errors.

    Args:
        returns: by content type: a type, a tuple of alternatives, or a schema.
        takes: likewise, for the request.
        optional: the request may have no body.
        empty: the meaning of each status of success that has no body.
    """
    responses: dict[int, Any] = {200: {"description": "Done.", "content": _content(returns)}}
    responses |= {status: {"description": meaning} for status, meaning in (empty or {}).items()}
    for status, meaning in _ERRORS.items():
        responses[status] = {"description": meaning, "content": _content({JSON: Failure})}
    responses[429]["headers"] = _RETRY_AFTER
    extra = {} if takes is None else {"requestBody": {"required": not optional, "content": _content(takes)}}
    described = {str(status): each for status, each in responses.items()}
    # The console answers invalid requests with 400. This empty 422 keeps FastAPI from documenting its own.
    return {"responses": {422: {}}, "openapi_extra": extra | {"responses": described}}


def build(app: FastAPI) -> dict[str, Any]:
    """Return the description of an application's API."""
    found = get_openapi(
        title=app.title,
        version=app.version,
        description="Publish, replay and consume records with the same identities and limits as gRPC.",
        routes=app.routes,
    )
    for operations in found["paths"].values():
        for operation in operations.values():
            for parameter in operation["parameters"]:
                # Remove `null` from the schema, because a parameter can be omitted but cannot be null.
                parameter["schema"] |= parameter["schema"].pop("anyOf", [{}])[0]
    found["components"] = {
        "schemas": _schemas,
        "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
    }
    if app.state.settings.tls:
        found["security"] = [{"token": []}]
    return found


def _content(bodies: Mapping[str, Any]) -> dict[str, Any]:
    return {content_type: {"schema": _schema(body)} for content_type, body in bodies.items()}


def _schema(body: Any) -> dict[str, Any]:
    if isinstance(body, dict):
        return body
    if isinstance(body, tuple):
        return {"anyOf": [_schema(each) for each in body]}
    (schema,), named = msgspec.json.schema_components([body], ref_template=_REFERENCE)
    _schemas.update(named)
    return schema
