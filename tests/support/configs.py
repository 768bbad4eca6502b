"""Configurations for parts of an agent that run without files and flags."""

from collections.abc import Iterator
from copy import replace
from typing import Any

from msgspec import Struct
from msgspec.structs import asdict

from proconsul.cluster.identity import Identity
from proconsul.config.runtime import RuntimeConfig
from proconsul.settings.declare import SettingGroup
from proconsul.settings.network import Addresses
from proconsul.settings.services import Connect

_GROUPS = SettingGroup | Addresses


def changed[Group: SettingGroup](config: Group, **values: Any) -> Group:
    """Returns `config` with other values, also in nested groups.

    A name is that of a field. If several groups have it, it begins with the group's, as in `acl_enabled`.
    """
    for name, value in values.items():
        paths = [(name,)] if name in config.__struct_fields__ else list(_paths(config, name))
        assert len(paths) == 1, f"{name} must name one setting, but names {paths}"
        config = _with(config, paths[0], value)
    return config


def _paths(config: Struct, name: str, above: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    for field, value in asdict(config).items():
        path = (*above, field)
        if name.endswith(field) and name in (field, "_".join(path)):
            yield path
        elif isinstance(value, _GROUPS):
            yield from _paths(value, name, path)


def _with(config: Any, path: tuple[str, ...], value: Any) -> Any:
    old = getattr(config, path[0])
    value = _with(old, path[1:], value) if path[1:] else value
    assert not isinstance(old, SettingGroup) or type(value) is type(old), f"{path[0]} is a group"
    return replace(config, **{path[0]: value})


def runtime_config(name: str = "n1", **values: Any) -> RuntimeConfig:
    """Returns the defaults of a node in dc1, but without the mesh, with the `values` of `changed`."""
    identity = Identity(name, "i", "dc1", values.get("primary_datacenter", "dc1"))
    config = RuntimeConfig(
        node_name=name,
        identity=identity,
        connect=Connect(enabled=False),
        enable_central_service_config=False,
    )
    return changed(config, **values)
