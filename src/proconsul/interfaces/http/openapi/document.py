"""Builds the OpenAPI 3.1 document from the declared operations.

docs/reference/http-api.md explains its extensions, from which the client is generated.

The names of operations and components are public. Requests and responses share components, so a field is
required only if it has no default. The document does not promise that an invalid request is refused, or that
a valid one is accepted. It has one spelling of each field, although handlers ignore case. It cannot say that
a key may contain `/`, so the agent also accepts `%2F`.

Tests forbid undeclared fields, and Schemathesis sends generated requests to real agents. Like Consul, we
return 500 for many invalid requests, so those tests recognise an unhandled exception by its traceback in the
log.
"""

import json
import re
from collections import defaultdict
from collections.abc import Iterable
from types import NoneType
from typing import Any, get_args

from proconsul.domain.base import non_optional
from proconsul.interfaces.http.openapi.schemas import JsonSchema, SchemaBuilder, any_of
from proconsul.interfaces.http.operation import (
    ABSENT,
    BYTES,
    PLACEHOLDER,
    PRESENCE,
    TEXT,
    ApiOperation,
    Media,
    QueryParameter,
    Supports,
    Trait,
)
from proconsul.interfaces.http.routes import AREAS
from proconsul.interfaces.http.routes.parameters import BY_FEATURE

_JSON = "application/json"
_ERRORS = {
    400: ("BadRequest", "The request is invalid."),
    401: ("AclsDisabled", "ACLs are disabled."),
    403: (
        "Forbidden",
        "The token is unknown or lacks a permission, or the agent blocks the request.",
    ),
    413: ("TooLarge", "The body is too large."),
    429: ("RateLimited", "A limit on requests is exceeded."),
    500: ("Failed", "The request has failed. As in Consul, many invalid requests get this status."),
    503: ("Overloaded", "The agent or its servers are overloaded. The request may be repeated."),
}
"""The name and the meaning of each error that operations have without declaring it."""
_INTRO = (
    "The API is that of HashiCorp Consul, with further routes. An error has a message in plain text, or no "
    "body and no media type. OpenAPI cannot express this choice, so errors declare no content."
)
_INDEX_HEADER = {
    "description": "The value for `index` in the next blocking query.",
    "required": True,
    "schema": {"type": "integer", "minimum": 0},
}


def describe(*, for_responses: bool = False) -> dict[str, Any]:
    """Returns the OpenAPI document. It imports the types of all reports, so keep it off the event loop.

    With `for_responses`, the schemas require all fields that every response has, and do not suit requests.
    """
    builder = SchemaBuilder(for_responses=for_responses)
    paths: dict[str, dict[str, Any]] = defaultdict(dict)
    for area in AREAS:
        for operation in area.operations:
            path = PLACEHOLDER.sub(r"{\1}", operation.path)
            paths[path][operation.method.lower()] = _operation(builder, operation, area.title)
    return {
        "openapi": "3.1.0",
        # This is the version of the API. That of the agent needs a permission.
        "info": {"title": "proconsul HTTP API", "version": "1", "description": _INTRO},
        "tags": [{"name": area.title, "description": _without_links(area.intro)} for area in AREAS],
        "security": [{"token": []}, {"bearer": []}, {}],
        "paths": dict(paths),
        "components": _components(builder),
    }


def _components(builder: SchemaBuilder) -> dict[str, Any]:
    errors = {name: {"description": meaning} for name, meaning in _ERRORS.values()}
    redirect = {"description": "The path has `//`, `.` or `..`. `Location` has its clean form."}
    return {
        "parameters": {
            parameter.name: _parameter(builder, parameter)
            for parameters in BY_FEATURE.values()
            for parameter in parameters
        },
        "responses": errors | {"Redirect": redirect},
        "schemas": dict(sorted(builder.components.items())),
        "securitySchemes": {
            "token": {"type": "apiKey", "in": "header", "name": "X-Consul-Token"},
            "bearer": {"type": "http", "scheme": "bearer"},
        },
    }


def _operation(builder: SchemaBuilder, operation: ApiOperation, tag: str) -> dict[str, Any]:
    in_path = [
        {"name": name, "in": "path", "required": True, "schema": {"type": "string"}}
        for name in PLACEHOLDER.findall(operation.path)
    ]
    own = [
        _parameter(builder, parameter, is_switch=parameter.name in operation.switches)
        for parameter in operation.parameters
    ]
    shared = [
        {"$ref": f"#/components/parameters/{parameter.name}"}
        for feature in operation.supports
        for parameter in BY_FEATURE[feature]
    ]
    described: dict[str, Any] = {
        "operationId": operation.id,
        "tags": [tag],
        "summary": _without_links(operation.summary),
        "description": _without_links(operation.description),
        "parameters": [*in_path, *own, *shared],
        "responses": _responses(builder, operation),
        "x-supports": [str(feature.name).lower() for feature in operation.supports],
        "x-permissions": {
            "needs": list(operation.needs),
            "filtered-by": list(operation.filtered_by),
            "note": _without_links(operation.acl_note),
        },
    }
    if operation.body is not None:
        described["requestBody"] = _request_body(builder, operation)
    if any(
        isinstance(body, Media) and body.is_stream for body in (operation.body, operation.returns)
    ):
        described["x-streams"] = True
    return described


def _parameter(
    builder: SchemaBuilder, parameter: QueryParameter, *, is_switch: bool = False
) -> dict[str, Any]:
    described: dict[str, Any] = {
        "name": parameter.name,
        "in": "query",
        "description": _without_links(parameter.meaning),
        "required": parameter.is_required,
    }
    if is_switch:
        described |= {"schema": {"type": "boolean"}, "allowEmptyValue": True}
    elif parameter.type is PRESENCE:  # a read with `?stale=false` is stale, so false is not valid
        described |= {"schema": {"type": "boolean", "enum": [True]}, "allowEmptyValue": True}
    else:
        described["schema"] = builder.schema(parameter.type)
    if parameter.returns is not None:
        described["x-returns"] = _content(builder, [parameter.returns])
    return described


def _request_body(builder: SchemaBuilder, operation: ApiOperation) -> dict[str, Any]:
    content = _content(builder, [non_optional(operation.body)])
    if _JSON in content and operation.example_body:
        content[_JSON]["example"] = json.loads(operation.example_body)
    is_optional = operation.body == BYTES or NoneType in get_args(operation.body)
    return {"required": not is_optional, "content": content}


def _responses(builder: SchemaBuilder, operation: ApiOperation) -> dict[str, Any]:
    results = [operation.returns, *(parameter.returns for parameter in operation.parameters)]
    responses: dict[int, dict[str, Any]] = {
        code: {"$ref": f"#/components/responses/{name}"} for code, (name, _) in _ERRORS.items()
    }
    if Trait.NEEDS_ACLS not in operation.traits:
        del responses[401]
    if operation.body is None:
        del responses[413]
    if operation.path != operation.pattern:
        responses[301 if operation.method == "GET" else 307] = {
            "$ref": "#/components/responses/Redirect"
        }
    responses[200] = {"description": "The request has succeeded."}
    if isinstance(operation.returns, Media) and operation.returns.may_be_absent:
        responses[200]["x-returns"] = _content(builder, results)  # `content` would promise a body
    elif operation.returns is not None:
        responses[200]["content"] = _content(builder, results)
    if Supports.BLOCKING in operation.supports:
        responses[200]["headers"] = {"X-Consul-Index": _INDEX_HEADER}
    for status in operation.statuses:
        responses[status.code] = {"description": status.meaning}
        if status.has_result:
            responses[status.code]["content"] = _content(builder, [*results, TEXT])
        if status == ABSENT:
            responses[status.code]["x-means-absent"] = True
    return {str(code): responses[code] for code in sorted(responses)}


def _content(builder: SchemaBuilder, bodies: Iterable[object]) -> dict[str, Any]:
    """Returns the schemas of alternative bodies by media type, in the given order. It skips None."""
    schemas: dict[str, list[JsonSchema]] = defaultdict(list)
    for body in bodies:
        if isinstance(body, Media):
            schemas[body.type].append(_media_schema(builder, body))
        elif body is not None:
            schemas[_JSON].append(builder.schema(body))
    return {media_type: {"schema": any_of(found)} for media_type, found in schemas.items()}


def _media_schema(builder: SchemaBuilder, media: Media) -> JsonSchema:
    if media.item is not None:
        return builder.schema(media.item)
    return {"type": "string"} if media.type == TEXT.type else {"type": "string", "format": "binary"}


def _without_links(markdown: str) -> str:
    """Replaces links by their text, because the agent does not serve the pages that they lead to."""
    return re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", markdown)
