"""Checks JSON against the OpenAPI description, more strictly than a client may."""

from copy import deepcopy
from functools import cache
from typing import Any

import jsonschema_rs

from proconsul.interfaces.http.openapi import describe
from proconsul.interfaces.http.operation import PLACEHOLDER, ApiOperation


def close_objects(document: dict[str, Any]) -> dict[str, Any]:
    """Returns a copy that refuses undeclared fields. The served one allows them, for later releases."""
    closed = deepcopy(document)
    for schema in closed["components"]["schemas"].values():
        schema["additionalProperties"] = False
    return closed


@cache
def closed_description() -> dict[str, Any]:
    return close_objects(describe())


def described(operation: ApiOperation) -> dict[str, Any]:
    """Returns the part of the description that is about one operation."""
    path = PLACEHOLDER.sub(r"{\1}", operation.path)
    return closed_description()["paths"][path][operation.method.lower()]


def violations(schema: dict[str, Any], value: Any) -> list[str]:
    """Returns how a value differs from a schema, which may refer to the description's components."""
    whole = schema | {"components": closed_description()["components"]}
    validator = jsonschema_rs.Draft202012Validator(whole, validate_formats=True)
    return [f"{error.instance_path}: {error.message}" for error in validator.iter_errors(value)]
