"""Reads the listeners and clusters that operators write as JSON (`envoy_*_json`).

Consul 1.8 takes them in Envoy's API v2, which today's Envoy does not have. The forms of v2 that Consul's
manual shows are therefore translated to v3. Bootstrap settings are not read here, but by `connect envoy`.
"""

import importlib
import json
import pkgutil
import re
from collections.abc import Iterator
from typing import Any

from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.listener.v3 import listener_pb2
from envoy.extensions.filters.network.http_connection_manager.v3 import http_connection_manager_pb2
from google.protobuf import json_format
from google.protobuf.message import Message

from proconsul.domain.catalog.types import ConnectProxyConfig
from proconsul.mesh.envoy.api_v2 import translated, translated_cluster
from proconsul.mesh.envoy.settings import Settings

TRACING_JSON = "envoy_listener_tracing_json"
_MESSAGES: dict[str, type[Message]] = {
    TRACING_JSON: http_connection_manager_pb2.HttpConnectionManager.Tracing,
    "envoy_local_cluster_json": Cluster,
    "envoy_cluster_json": Cluster,
    "envoy_public_listener_json": listener_pb2.Listener,
    "envoy_listener_json": listener_pb2.Listener,
}
_PACKAGE = re.compile(r"type\.googleapis\.com/((?:envoy|xds|udpa)(?:\.[a-z][a-z0-9_]*)+)\.[A-Z]")


def has_resources(proxy: ConnectProxyConfig) -> bool:
    """Returns True if a proxy or one of its upstreams has a listener or a cluster as JSON."""
    configs = filter(None, (proxy.config, *(upstream.config for upstream in proxy.upstreams or ())))
    return any(settings.text(name) for settings in map(Settings, configs) for name in _MESSAGES)


def parse_resource[M: Message](settings: Settings, name: str, type_: type[M]) -> M:
    """Returns the message in the setting `name`. Raises ValueError, which names the setting.

    This imports modules and takes up to 5 ms for each kilobyte, so do not call it on the event loop.
    """
    message = type_()
    try:
        fields = json.loads(settings.text(name), object_hook=_prepared)
        if not isinstance(fields, dict) or not (fields.get("name") or name == TRACING_JSON):
            raise ValueError("it has to be an object with a name")
        fields.pop("@type", None)
        json_format.ParseDict(translated_cluster(fields), message)
    except (ValueError, TypeError, AttributeError, RecursionError, json_format.Error) as error:
        kind = message.DESCRIPTOR.full_name
        reason = str(error).partition("\n")[0]
        raise ValueError(f"correct {name}, which is not a valid {kind}: {reason}") from error
    if (
        name == "envoy_cluster_json"
        and isinstance(message, Cluster)
        and message.transport_socket_matches
    ):
        raise ValueError(
            f"remove transport_socket_matches from {name}, since they would replace mutual TLS"
        )
    return message


def unreadable_resources(config: dict[str, Any]) -> Iterator[str]:
    """Yields the names of the settings in a proxy's `Config` that `parse_resource` refuses."""
    settings = Settings(config)
    for name, type_ in _MESSAGES.items():
        try:
            if settings.text(name):
                parse_resource(settings, name, type_)
        except ValueError:
            yield name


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
