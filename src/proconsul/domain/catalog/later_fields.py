"""Fields of services that Consul added after version 1.8, in files and in requests.

Each is named by its dotted path within a service, as in files. Requests use Go's spelling, so case and
underscores are ignored here.
"""

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

UNSUPPORTED = {
    "proxy.mutual_tls_mode": "Set MutualTLSMode in service-defaults",
}
"""Fields that cannot be ignored, because the service would not be reachable, or reach others; with the
remedy."""

SERVICES = ("", "connect.sidecar_service.")
"""Prefixes of paths: a service, and the sidecar that may be defined in it."""

_ORDINARY = frozenset({"default", "strict"})
"""Values that request the normal behaviour."""


class Known(NamedTuple):
    """A definition after `without_later_fields`."""

    service: Mapping[str, Any]
    """The remaining fields: those that exist here, and those in `unsupported`."""
    unsupported: dict[str, str]
    """Paths of fields that cannot be ignored, with the remedy."""


type _Paths = dict[str, _Paths | str]
"""A tree of names in lower case and without underscores. Its leaves are the dotted paths."""


def _tree(paths: Iterable[str]) -> _Paths:
    tree: _Paths = {}
    for path in paths:
        *parents, last = path.replace("_", "").split(".")
        branch: Any = tree
        for name in parents:
            branch = branch.setdefault(name, {})
        branch[last] = path
    return tree


_REMEDIES = {prefix + path: text for prefix in SERVICES for path, text in UNSUPPORTED.items()}
_LATER = _tree(_REMEDIES)


def without_later_fields(service: Mapping[str, Any]) -> Known:
    """Removes the unsupported fields that request nothing."""
    wanted: set[str] = set()
    rest = _cut(service, _LATER, wanted)
    unsupported = {path: text for path, text in _REMEDIES.items() if path in wanted}
    return Known(rest, unsupported)


def _has_effect(value: Any) -> bool:
    if isinstance(value, Mapping):  # Go's encoder also writes fields that are not set
        return any(value.values())
    return bool(value) and not (isinstance(value, str) and value in _ORDINARY)


def _cut(value: Any, paths: _Paths, wanted: set[str]) -> Any:
    """Returns `value` without the fields of `paths`. Searches the items of lists, too.

    Fields that request something stay, and their paths are added to `wanted`.
    """
    if isinstance(value, list):
        return [_cut(item, paths, wanted) for item in value]
    if not isinstance(value, Mapping):
        return value
    rest = {}
    for key, item in value.items():
        below = paths.get(key.lower().replace("_", ""))
        if not isinstance(below, str):
            rest[key] = item if below is None else _cut(item, below, wanted)
        elif _has_effect(item):
            wanted.add(below)
            rest[key] = item
    return rest
