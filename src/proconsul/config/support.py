"""Handles Consul's settings that have no effect here, or another name.

Some settings stop the agent from starting, because it cannot do what they ask for. Others are ignored with a
warning that names the consequence. Old spellings are accepted, with a hint at the new ones.
"""

from collections.abc import Mapping
from typing import Any

from proconsul.config.merge import Merged
from proconsul.config.schema import SETTINGS
from proconsul.config.unused import UNSUPPORTED, WITHOUT_EFFECT, Unused


def check_supported(merged: Merged, warnings: list[str]) -> None:
    """Raises SettingError for a key whose function is missing here.

    Adds warnings about ignored and old keys.
    """
    given = in_use(merged, UNSUPPORTED)
    if given:
        key, *others = given
        remedy = given[key]
        if others:
            remedy += f". Not supported either: {', '.join(others)}"
        raise merged.error(key, f"{key} is not supported yet", remedy)
    idle = [f"{key} ({why})" for key, why in in_use(merged, WITHOUT_EFFECT).items()]
    if idle:
        warnings.append(f"These settings have no effect: {', '.join(idle)}")
    if merged.origin("acl_enforce_version_8"):
        warnings.append("The 'acl_enforce_version_8' field is deprecated. It should be removed.")
    for field in SETTINGS.values():
        if (old := field.options.deprecated) and merged.origin(old):
            new = field.keys[-2]
            warnings.append(f"The '{old}' field is deprecated. Use the '{new}' field instead.")
    if merged.get("disable_host_node_id") is False:
        warnings.append("disable_host_node_id = false has no effect: node IDs are always random")


def in_use(merged: Merged, table: Unused) -> dict[str, str]:
    """Returns the keys of a table whose values request something, with their messages."""
    return {key: message for key, (_, message) in table.items() if _is_enabled(merged.get(key))}


def _is_enabled(value: Any) -> bool:
    if value == "default":  # this requests the normal behaviour
        return False
    if isinstance(value, Mapping):
        return value.get("enabled") is not False and any(
            _is_enabled(item) for item in value.values()
        )
    return bool(value)
