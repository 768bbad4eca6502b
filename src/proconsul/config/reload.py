"""Sorts changed settings: a reload (SIGHUP, /v1/agent/reload) applies some, and others need a restart."""

from typing import NamedTuple

from msgspec import structs

from proconsul.settings.declare import SettingGroup, declarations

_FIRST_START = {"acl.initial_tokens", "agent_ca.invitation"}
"""These settings are used only once, and may be deleted afterwards, as `setup` does."""


class Changes(NamedTuple):
    """The dotted paths of the changed fields in `AgentConfig`."""

    reloadable: list[str]
    needs_restart: list[str]


def reloadable(old: SettingGroup, new: SettingGroup, prefix: str = "") -> Changes:
    """Returns the differences between two configurations, sorted by whether a reload applies them."""
    changes = Changes([], [])
    for field in declarations(type(new)):
        path = prefix + field.name
        before = getattr(old, field.name)
        after = getattr(new, field.name)
        # A node ID that is not configured was resolved at the start.
        if before == after or path == "argv" or (path, after) == ("node_id", ""):
            continue
        if path in _FIRST_START and not after:
            continue
        if field.is_group:
            nested = reloadable(before, after, f"{path}.")
            changes.reloadable.extend(nested.reloadable)
            changes.needs_restart.extend(nested.needs_restart)
        else:
            (changes.reloadable if field.reloadable else changes.needs_restart).append(path)
    return changes


def with_reloaded[Group: SettingGroup](running: Group, new: SettingGroup) -> Group:
    """Returns the configuration that is in effect after a reload. Other changes wait for a restart."""
    changes = {}
    for field in declarations(type(new)):
        value = getattr(new, field.name)
        if field.is_group:
            changes[field.name] = with_reloaded(getattr(running, field.name), value)
        elif field.reloadable:
            changes[field.name] = value
    return structs.replace(running, **changes)
