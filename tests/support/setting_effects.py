"""Finds out what a setting does, by changing it and comparing the configurations."""

import json
from functools import cache, reduce
from typing import Any

from proconsul.config.build import build
from proconsul.config.merge import merge
from proconsul.config.reload import Changes, reloadable
from proconsul.config.sources import parse_text
from proconsul.settings.agent import AgentConfig
from proconsul.util.errors import ConfigError
from scripts.references.settings import TYPES
from tests.support.age_keys import PUBLIC_KEY

_SAMPLES: dict[str, list[Any]] = {
    "bool": [True, False],
    "int": [7, 30000, 3],
    "float64": [7.0],
    "duration": ["77h"],
    "string": [
        "10.0.0.7",
        "fd00::7",
        "A" * 32,
        "http://a",
        "0640",
        "deny",
        "warn",
        "vault",
        "random",
        "enforcing",
        "10.1.0.0/16",
    ],
    "list of strings": [["10.0.0.7"], ["+a"], ["/a"], [PUBLIC_KEY], ["json://a"]],
    "map of strings": [{"a": "b"}],
    "map of durations": [{"a": "7s"}],
    "map": [{"a": "b"}],
    "list of maps": [[{"kind": "mesh"}]],
    "list of blocks": [[{"name": "a"}], [{"name": "a", "ttl": "7s"}]],
}
"""Values of each type, of which one should be valid for a setting and differ from its default."""
_CERTIFICATE = {"cert_file": "a", "key_file": "a"}
_S3 = "snapshot_agent.aws_storage."
_PREREQUISITES: dict[str, dict[str, Any]] = {
    "addresses.": _CERTIFICATE | {"ports.https": 1, "ports.grpc": 2, "ports.grpc_tls": 3},
    "audit.sink.": {"audit.enabled": True},
    "audit.rpc_enabled": {"audit.enabled": True},
    "audit.": {"audit.sink.NAME.path": "/a"},
    "ports.": _CERTIFICATE,
    "snapshot_agent.": {"server": True, "data_dir": "/a", "snapshot_agent.local_storage.path": ""},
    _S3: {_S3 + name: "a" for name in ("s3_bucket", "access_key_id", "secret_access_key")},
    f"{_S3}s3_kms_key": {f"{_S3}s3_enable_kms": True},
    "syslog_facility": {"enable_syslog": True},
    "tls.https.": _CERTIFICATE,
    "tls.grpc.": _CERTIFICATE,
    "ui_config.metrics_proxy.": {"ui_config.metrics_proxy.add_headers[].name": "a"},
}
"""The settings without which those with this prefix have no effect."""


def built_with(key: str, value: Any = None) -> AgentConfig:
    """Returns the configuration with only this setting and its prerequisites. Raises `ConfigError`."""
    given: dict[str, Any] = {"bind_addr": "10.0.0.1"}
    for prefix, others in _PREREQUISITES.items():
        given |= others if key.startswith(prefix) else {}
    if value is not None:
        given[key] = value
    tree: dict[str, Any] = {}
    for path, item in given.items():
        *parents, name = path.replace("[]", "").split(".")
        reduce(lambda block, parent: block.setdefault(parent, {}), parents, tree)[name] = item
    return _build(json.dumps(tree))


@cache
def _build(file: str) -> AgentConfig:
    merged = merge([parse_text(file, "json", "file")])
    return build(merged, [], interfaces=list, hostname=lambda: "host")


@cache
def effect(key: str) -> Changes:
    """Returns the fields that the setting changes."""
    for value in _SAMPLES.get(TYPES[key], ()):
        try:
            changes = reloadable(built_with(key), built_with(key, value))
        except ConfigError:
            continue
        if any(changes):
            return changes
    return Changes([], [])
