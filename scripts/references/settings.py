"""The agent's settings. Whether a reload applies one is found by changing it, and asking `config.reload`."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from fnmatch import fnmatchcase
from functools import cache, reduce
from typing import Any, NamedTuple

from proconsul.config import support
from proconsul.config.agent_flags import _KEYS as FLAGS
from proconsul.config.build import Builder
from proconsul.config.defaults import default_source
from proconsul.config.merge import merge
from proconsul.config.model import AgentConfig
from proconsul.config.reload import Changes, reloadable
from proconsul.config.schema import CHECK, ROOT, SERVICE, ListOf, MapOf, ValueKind
from proconsul.config.sources import parse_text
from proconsul.util.errors import ConfigError
from proconsul.util.goduration import format_duration
from scripts.references import markdown as md

FILE = "config/reference/settings.toml"
_SAMPLES: dict[str, list[Any]] = {
    "bool": [True, False],
    "int": [7, 30000],
    "float64": [7.0],
    "duration": ["77h"],
    "string": ["10.0.0.7", "fd00::7", "A" * 32, "http://a", "0640"],
    "list of strings": [["10.0.0.7"], ["+a"], ["/a"]],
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
_DEFAULTS = merge([default_source()])
_ZEROS = {"bool": False, "int": 0, "float64": 0, "duration": 0}


class Setting(NamedTuple):
    """A setting with an effect. `default` and `meaning` are Markdown."""

    topic: str
    key: str
    meaning: str
    default: str


def _leaves(section: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, str]]:
    for name, spec in section.items():
        if isinstance(spec, ValueKind):
            yield prefix + name, spec.value
        elif isinstance(spec, MapOf):
            yield from _leaves(spec.section, f"{prefix}{name}.NAME.")
        elif not isinstance(spec, ListOf):
            yield from _leaves(spec, f"{prefix}{name}.")
        elif spec.section in (SERVICE, CHECK):
            yield prefix + name, "list of blocks"
        else:
            yield from _leaves(spec.section, f"{prefix}{name}[].")


TYPES = dict(_leaves(ROOT))
"""The type of every setting, by its dotted key."""


def build(key: str, value: Any = None) -> AgentConfig:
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
    merged = merge([default_source(), parse_text(file, "json", "file")])
    return Builder(merged, [], interfaces=list, hostname=lambda: "host").build()


@cache
def effect(key: str) -> Changes:
    """Returns the fields that the setting changes."""
    for value in _SAMPLES.get(TYPES[key], ()):
        try:
            changes = reloadable(build(key), build(key, value))
        except ConfigError:
            continue
        if any(changes):
            return changes
    return Changes([], [])


def matching(patterns: Iterable[str]) -> list[str]:
    """Returns the keys that equal or match a pattern, or are below it. A pattern without any stays."""
    keys = []
    for pattern in patterns:
        found = [key for key in TYPES if fnmatchcase(f"{key}.", f"{pattern}.*")]
        keys += found or [pattern]
    return keys


def aliases() -> dict[str, str]:
    """Returns the present name of each older one."""
    silent = md.read(FILE)["aliases"]
    return silent | {old: silent.get(new, new) for old, new in support.DEPRECATED.items() if new}


def settings() -> list[Setting]:
    """Returns the settings in the order of their descriptions. Raises `DescriptionError`."""
    topics = dict(md.read(FILE))
    del topics["aliases"]
    idle = set(matching([*topics.pop("ignored"), *support.WITHOUT_EFFECT, *support.UNSUPPORTED]))
    found = []
    for topic, descriptions in topics.items():
        for name, description in descriptions.items():
            pattern = f"{topic}.{name}" if topic in ROOT else name
            keys = sorted(set(matching([pattern])) - idle) if "*" in name else [pattern]
            found += [
                Setting(topic, key, *md.meaning_and_default(description, _default(key)))
                for key in keys
                if name != "_"
            ]
    md.require_described(TYPES, [*idle, *aliases(), *(setting.key for setting in found)], FILE)
    return found


def _default(key: str) -> str:
    value = _DEFAULTS.get(key, _ZEROS.get(TYPES.get(key, "")))
    if TYPES.get(key) == "duration":
        value = re.sub(r"(?<=h)0m0s$|(?<=m)0s$", "", format_duration(value))
    return md.literal(value)


def _row(setting: Setting) -> list[str]:
    key, changes, renamed = setting.key, effect(setting.key), aliases()
    flags = [f"flag `-{flag}`" for flag, target, _ in FLAGS if renamed.get(target, target) == key]
    reload = "reloadable" if changes.reloadable and not changes.needs_restart else ""
    type_name = TYPES[key].replace("float64", "number")
    return [md.name_cell([key], type_name, setting.default, reload, *flags), setting.meaning]


def _reasons(title: str, reasons: Mapping[str, str]) -> str:
    rows = ((md.code(key), why[0].upper() + why[1:]) for key, why in sorted(reasons.items()))
    return md.table(("Setting", title), rows)


def render() -> Iterator[str]:
    """Yields the blocks of the page."""
    described = settings()
    for topic in dict.fromkeys(setting.topic for setting in described):
        yield f"## {md.code(topic) if topic in ROOT else topic}"
        yield md.read(FILE)[topic].get("_", "")
        rows = (_row(setting) for setting in described if setting.topic == topic)
        yield md.table(("Setting", "Meaning"), rows)
    yield "## Older names"
    yield "They still work. If both names are set, the present one counts."
    yield _reasons("Present name", {old: md.code(new) for old, new in aliases().items()})
    yield "## Refused settings"
    yield "An agent does not start with these, because they promise something that it does not do."
    yield _reasons("Remedy", support.UNSUPPORTED)
    yield "## Settings without effect"
    yield "An agent starts with these, and names them in one warning."
    yield _reasons("Consequence", support.WITHOUT_EFFECT)
    yield "These have no effect either, and are not part of that warning."
    yield _reasons("Reason", md.read(FILE)["ignored"])
