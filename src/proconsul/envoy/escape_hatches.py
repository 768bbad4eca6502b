"""Reads the listeners and clusters that operators write as JSON (`envoy_*_json`).

Consul 1.8 takes them in Envoy's API v2, which today's Envoy does not have. The forms of v2 that Consul's
manual shows are therefore translated to v3. Bootstrap settings are not read here, but by `connect envoy`.
"""

from __future__ import annotations

import importlib
import json
import pkgutil
import re
from typing import Any

from google.protobuf import json_format

from proconsul.envoy.api_v2 import translated, translated_cluster
from proconsul.envoy.settings import Settings

JSON_BYTES_MAX = 64 * 1024
"""Parsing cannot be interrupted, and this much takes some tens of milliseconds."""
_PACKAGE = re.compile(r"type\.googleapis\.com/((?:envoy|xds|udpa)(?:\.[a-z][a-z0-9_]*)+)\.[A-Z]")


def parse_resource(settings: Settings, name: str, message: Any) -> Any:
    """Fills `message` from the setting `name` and returns it. Raises ValueError, which names the setting."""
    text = settings.text(name)
    try:
        if len(text) > JSON_BYTES_MAX:
            raise ValueError(f"it is longer than {JSON_BYTES_MAX} bytes")
        fields = json.loads(text, object_hook=_prepared)
        if not isinstance(fields, dict) or not fields.get("name"):
            raise ValueError("it has to be an object with a name")
        fields.pop("@type", None)
        return json_format.ParseDict(translated_cluster(fields), message)
    except (ValueError, TypeError, AttributeError, RecursionError, json_format.Error) as error:
        kind = message.DESCRIPTOR.full_name
        reason = str(error).partition("\n")[0]
        raise ValueError(f"correct {name}, which is not a valid {kind}: {reason}") from error


def _prepared(fields: dict[str, Any]) -> dict[str, Any]:
    """Translates one object from v2, and loads the type that it names."""
    found = _PACKAGE.match(str(fields.get("@type")))
    if found is not None and found[1] != "envoy.api.v2":
        _load_types(found[1])
    return translated(fields)


def _load_types(package: str) -> None:
    """Protobuf knows a type only after its module was imported. It reports unknown types itself."""
    try:
        for module in pkgutil.iter_modules(importlib.import_module(package).__path__):
            if module.name.endswith("_pb2"):
                importlib.import_module(f"{package}.{module.name}")
    except ImportError:
        return
