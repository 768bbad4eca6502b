"""Writes the methods for one operation of the description."""

import re
from collections.abc import Iterator

from scripts.client.syntax import Json, annotation, docstring, identifier, referenced_name

_JSON = "application/json"
_OF_BLOCKING = {"index", "hash", "wait"}
"""`ApiCall.after` sets these parameters."""
_SUBJECTS = {"federation.invite": "datacenter", "agent.register_service": "name"}
"""The fields of bodies that may also be passed by position."""


def render_methods(components: Json, method: str, path: str, operation: Json) -> Iterator[str]:
    """Yields the plain method, and another one for each parameter that changes the type of the result."""
    variants = [parameter for parameter in operation["parameters"] if "x-returns" in parameter]
    for variant in (None, *variants):
        yield _Method(components, operation, variant).render(method, path)


class _Method:
    def __init__(self, components: Json, operation: Json, variant: Json | None) -> None:
        self._components = components
        self._operation = operation
        self._variant = variant
        self._name = operation["operationId"].partition(".")[2]
        self._positional: dict[str, str] = {}
        self._keywords: dict[str, str] = {}
        """The annotation and the default of each argument."""
        self._descriptions: dict[str, str] = {}
        self._query: dict[str, str] = {}
        self._can_block = False

    def render(self, method: str, path: str) -> str:
        for parameter in self._operation["parameters"]:
            self._add_parameter(parameter)
        path = re.sub(r"(?<={)[^}]+", lambda name: identifier(name[0]), path)
        result, returns = self._result()
        options = {
            "query": _dictionary(self._query) if self._query else None,
            "body": self._add_body(),
            "returns": returns,
            "accepts": self._accepted_statuses(),
            "can_block": self._can_block,
        }
        call = [repr(method.upper()), f"{'f' if '{' in path else ''}{path!r}"]
        call += [f"{name}={value}" for name, value in options.items() if value]
        arguments = ["self", *map(": ".join, self._positional.items())]
        if self._keywords:
            arguments += ["*", *map(": ".join, self._keywords.items())]
        return (
            f"    @operation\n    def {self._name}({', '.join(arguments)}) -> ApiCall[{result}]:\n"
            f"{self._docstring()}        return ApiCall({', '.join(call)})\n"
        )

    def _docstring(self) -> str:
        operation = self._operation
        summary = f"{operation['summary'].rstrip('.')}."
        details = operation["description"].removeprefix(summary).strip()
        paragraphs = [summary, *details.split("\n\n")]
        if self._variant:
            paragraphs.append(f"With `{self._variant['name']}`: {self._variant['description']}")
        if needs := operation["x-permissions"]["needs"]:
            paragraphs.append(f"Permissions: {', '.join(needs)}.")
        return docstring(paragraphs, 2, self._descriptions)

    def _add_parameter(self, given: Json) -> None:
        is_shared = "$ref" in given
        parameter = self._components["parameters"][referenced_name(given)] if is_shared else given
        key = parameter["name"]
        name = identifier(key)
        kind = annotation(parameter["schema"], is_argument=True)
        if parameter["in"] == "path":
            self._positional[name] = kind
        elif key in _OF_BLOCKING and (is_shared or self._blocks_by_hash()):
            self._can_block = True
        elif parameter is self._variant:
            self._add_variant(parameter, kind)
        elif "x-returns" not in parameter:
            if kind == "bool" and not parameter["required"]:
                # False is left out, because Consul takes `wan=false` and the like for true.
                self._keywords[name] = "bool = False"
                self._query[key] = f"flag({name})" if is_shared else f"{name} or None"
            else:
                self._keywords[name] = kind if parameter["required"] else f"{kind} | None = None"
                is_optional_text = kind == "str" and not parameter["required"]
                self._query[key] = f"{name} or None" if is_optional_text else name
            if not is_shared:
                self._descriptions[name] = parameter["description"]

    def _blocks_by_hash(self) -> bool:
        return any(parameter.get("name") == "hash" for parameter in self._operation["parameters"])

    def _add_variant(self, parameter: Json, kind: str) -> None:
        name = identifier(parameter["name"])
        if kind == "bool":
            self._name += f"_{name}"
            self._query[parameter["name"]] = "True"
        else:
            self._name += f"_with_{name}"
            self._positional[name] = kind
            self._query[parameter["name"]] = name

    def _add_body(self) -> str | None:
        """Adds the arguments of the body, and returns the expression that encodes them."""
        if not (body := self._operation.get("requestBody")):
            return None
        if _JSON not in body["content"]:
            default = "" if body["required"] else ' = b""'
            self._positional["body"] = f"bytes | str | IO[bytes]{default}"
            return "raw_body(body)"
        schema = body["content"][_JSON]["schema"]
        kind = annotation(schema, is_argument=True)
        if "$ref" not in schema:
            is_list = schema.get("type") == "array"
            plain = "Sequence[Mapping[str, Any]]" if is_list else "Model"
            self._positional["body"] = f"{kind} | {plain} | bytes"
            return "json_body(body)"
        fields = self._add_fields(self._components["schemas"][referenced_name(schema)])
        self._keywords["body"] = f"{kind} | Mapping[str, Any] | None = None"
        return f"object_body(body, {_dictionary(fields)})"

    def _add_fields(self, model: Json) -> dict[str, str]:
        """Adds an argument for each field of the body, unless a parameter has its name."""
        fields = {}
        subject = _SUBJECTS.get(self._operation["operationId"])
        for key, schema in model["properties"].items():
            name = identifier(schema["x-python-name"])
            if not schema.get("readOnly") and name not in self._positional | self._keywords:
                arguments = self._positional if name == subject else self._keywords
                arguments[name] = f"{annotation(schema, is_argument=True)} | None = None"
                fields[key] = name
        return fields

    def _result(self) -> tuple[str, str]:
        """Returns the annotation of the result, and the expression for `ApiCall.returns`."""
        responses = self._operation["responses"]
        success = self._variant or responses["200"]
        content = success.get("x-returns") or success.get("content")
        if not content:
            return "None", "as_none"
        streams_result = self._operation.get("x-streams") and "requestBody" not in self._operation
        if next(iter(content)) != _JSON or streams_result:
            return "bytes", "as_bytes"
        schema = content[_JSON]["schema"]
        variants = [parameter.get("x-returns", {}) for parameter in self._operation["parameters"]]
        if not self._variant and any(_JSON in variant for variant in variants):
            schema = schema.get("anyOf", [schema])[0]
        result = annotation(schema)
        if 404 in self._accepted_statuses() and not result.endswith(" | None"):
            result += " | None"
        return result, repr(result.replace("models.", ""))

    def _accepted_statuses(self) -> tuple[int, ...]:
        return tuple(
            int(status)
            for status, response in self._operation["responses"].items()
            if status != "200"
            and (response.get("x-means-absent") or _JSON in response.get("content", ()))
        )


def _dictionary(expressions: dict[str, str]) -> str:
    return "{" + ", ".join(f"{key!r}: {value}" for key, value in expressions.items()) + "}"
