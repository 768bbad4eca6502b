"""The base of the generated models, which are typed views of decoded JSON.

They are neither dataclasses nor structs for two reasons: importing those takes longer than a whole command,
and an object that is read, changed and written back must keep the fields of a newer agent.
"""

import base64
import re
from collections.abc import Callable, Mapping
from functools import cache, cached_property
from importlib import import_module
from typing import TYPE_CHECKING, Any, Self, dataclass_transform

_ZERO_VALUES = {"str": "", "int": 0, "float": 0.0, "bool": False, "Any": None}
_SECRET_FIELD = r"secret|token|password|private|config|header|^(line|keys?|primary_keys)$|_keys?$"


def from_json(annotation: str, value: Any) -> Any:
    """Converts decoded JSON to a type such as "list[Node]". As in Go, null becomes the zero value."""
    return _converter(annotation)(value)


@cache
def _converter(annotation: str) -> Callable[[Any], Any]:
    if annotation in _ZERO_VALUES:
        zero = _ZERO_VALUES[annotation]
        return lambda value: zero if value is None else value
    if annotation.endswith(" | None"):
        present = _converter(annotation.removesuffix(" | None"))
        return lambda value: None if value is None else present(value)
    if annotation == "bytes":
        return lambda value: base64.b64decode(value or "")
    if annotation.startswith("list["):
        element = _converter(annotation[len("list[") : -1])
        return lambda value: [element(item) for item in value or ()]
    if annotation.startswith("dict[str, "):
        element = _converter(annotation[len("dict[str, ") : -1])
        return lambda value: {key: element(item) for key, item in (value or {}).items()}
    model = getattr(import_module("proconsul.client.models"), annotation.removeprefix("models."))
    return lambda value: model.from_raw({} if value is None else value)


def to_json(value: Any) -> Any:
    """Converts models and bytes, also within containers, to what `json.dumps` takes."""
    if isinstance(value, Model):
        return value.raw
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    if isinstance(value, Mapping):
        return {key: to_json(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [to_json(item) for item in value]
    return value


def json_field(json_name: str) -> Any:
    """Declares an attribute of a model. Its annotation says how it is converted."""
    return _Field(json_name)


class _Field:
    def __init__(self, json_name: str) -> None:
        self.json_name = json_name

    def __set_name__(self, owner: type, name: str) -> None:
        self._owner = owner
        self._name = name

    @cached_property
    def annotation(self) -> str:
        """The type as `from_json` takes it. It is evaluated late, since it can name a later class."""
        type_ = self._owner.__annotations__[self._name]
        return type_.__name__ if isinstance(type_, type) else re.sub(r"\w+\.", "", repr(type_))

    def __get__(self, model: Model | None, _owner: type) -> Any:
        return self if model is None else model._read(self)  # noqa: SLF001 - a part of Model


@dataclass_transform(kw_only_default=True)
class Model:
    """A JSON object with typed attributes. It contains only the fields that were received or set."""

    _json: dict[str, Any]
    _containers: dict[_Field, tuple[Any, Any]]
    """For each list, dict or model that was read: its JSON at that time, and the value that was returned."""

    def __init__(self, **values: Any) -> None:
        vars(self).update(_json={}, _containers={})
        for name, value in values.items():
            setattr(self, name, value)

    @classmethod
    def from_raw(cls, raw: dict[str, Any]) -> Self:
        """Returns a view of a JSON object, without copying it."""
        model = cls.__new__(cls)
        vars(model).update(_json=raw, _containers={})
        return model

    @property
    def raw(self) -> dict[str, Any]:
        """The JSON object, with unknown fields, in its original order, and with all changes."""
        for declared, (source, value) in list(self._containers.items()):
            if self._json.get(declared.json_name) is source:
                current = to_json(value)
                if current != to_json(from_json(declared.annotation, source)):
                    self._json[declared.json_name] = current
                    self._containers[declared] = (current, value)
        return self._json

    def _read(self, declared: _Field) -> Any:
        source = self._json.get(declared.json_name)
        if (known := self._containers.get(declared)) and known[0] is source:
            return known[1]
        value = _converter(declared.annotation)(source)
        if isinstance(value, (list, dict, Model)):
            self._containers[declared] = (source, value)
        return value

    # Type checkers would accept any attribute of a class that has `__setattr__`.
    if not TYPE_CHECKING:

        def __setattr__(self, name: str, value: Any) -> None:
            declared = getattr(type(self), name, None)
            if not isinstance(declared, _Field):
                raise AttributeError(f"{type(self).__name__} has no field {name!r}")
            self._json[declared.json_name] = to_json(value)
            self._containers.pop(declared, None)

        def __eq__(self, other: object) -> bool:
            return type(other) is type(self) and other.raw == self.raw

        __hash__ = None

        def __reduce__(self) -> tuple[Any, ...]:
            return self.from_raw, (dict(self.raw),)

        def __repr__(self) -> str:
            """Shows the fields that are not empty, but not the values that may be secret."""
            raw = self.raw
            shown = (
                f"{name}={'...' if self._is_secret(name) else repr(getattr(self, name))}"
                for name, declared in vars(type(self)).copy().items()
                if isinstance(declared, _Field) and raw.get(declared.json_name)
            )
            return f"{type(self).__name__}({', '.join(shown)})"

    def _is_secret(self, name: str) -> bool:
        if name == "key" and hasattr(self, "flags"):  # the name of an entry in the key-value store
            return False
        if name == "id":  # legacy tokens have their secret here
            return hasattr(self, "secret_id") or (hasattr(self, "rules") and hasattr(self, "type"))
        is_opaque = getattr(type(self), name).annotation in {"bytes", "Any", "dict[str, Any]"}
        return is_opaque or re.search(_SECRET_FIELD, name) is not None
