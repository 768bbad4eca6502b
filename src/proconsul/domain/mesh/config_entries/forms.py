"""Creates config entries from a kind and a name, or from a user's JSON or HCL."""

import re
from typing import Any

from proconsul.domain.catalog.definitions import multierror
from proconsul.domain.golang.weak_decode import kind_name, weak_decode
from proconsul.domain.mesh.config_entries.entry import ConfigEntry, ConfigEntryError
from proconsul.domain.mesh.config_entries.entry_types import ENTRY_TYPES
from proconsul.domain.mesh.config_entries.site_names import with_fields
from proconsul.util import unsupported

_SET_BY_SERVERS = frozenset({"CreateIndex", "ModifyIndex", "Hash"})


def make(kind: str, name: str) -> ConfigEntry:
    """Returns an empty entry. Raises `ConfigEntryError` for an unknown kind."""
    type_ = ENTRY_TYPES.get(kind)
    if reason := unsupported.KINDS.get(kind):
        raise ConfigEntryError(f"invalid config entry kind: {kind} - {reason}")
    if type_ is None:
        raise ConfigEntryError(f"invalid config entry kind: {kind}")
    return type_(name=name)


def from_map(raw: Any) -> ConfigEntry:
    """Converts an entry from a user's JSON or HCL (`DecodeConfigEntry`), without normalising or validating
    it. Sites in the names of sources become fields.

    Raises `ConfigEntryError` or `WeakDecodeError`.
    """
    if raw is not None and not isinstance(raw, dict):
        raise ConfigEntryError(f"'' expected a map, got '{kind_name(raw)}'")
    raw = raw or {}
    if "Kind" not in raw and "kind" not in raw:
        raise ConfigEntryError("Payload does not contain a kind/Kind key at the top level")
    kind = raw["Kind"] if "Kind" in raw else raw["kind"]
    if not isinstance(kind, str):
        raise ConfigEntryError("Kind value in payload is not a string")
    entry, unused = weak_decode(raw, type(make(kind, "")))
    problems = [_invalid_key(key) for key in unused if key not in _SET_BY_SERVERS]
    if problems:
        raise ConfigEntryError(multierror(problems))
    return with_fields(entry)


def _invalid_key(path: str) -> str:
    is_policy = path.startswith("Failover[") and path.lower().endswith("].policy")
    reason = unsupported.explain_field("FailoverPolicy" if is_policy else path.rpartition(".")[2])
    if re.fullmatch(r"(?i)(Rules\[\d+\]\.)?Services\[\d+\]\.TLS", path):
        reason = unsupported.ROUTE_CERTIFICATES
    if reason in {unsupported.NAMESPACES, unsupported.PARTITIONS}:
        reason = reason.lower()  # as in Consul
    return f'invalid config key "{path}"' + (reason and f", {reason}")
