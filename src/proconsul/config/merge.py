"""Merges sources of settings. Later scalars override earlier ones, lists are joined, and maps are combined.

Follows `agent/config/merge.go`. It also records which source set each key, so that an error can name the
file.
"""

from collections.abc import Callable, Iterable
from typing import Any

from proconsul.config.decode import Tree
from proconsul.config.errors import SettingError
from proconsul.config.schema import ROOT, SETTINGS, split_key
from proconsul.config.sources import ConfigSource
from proconsul.settings.declare import Declaration, SettingGroup, declarations
from proconsul.settings.rules import InvalidValueError


class Merged:
    """The settings that sources have set, without defaults, and the source of each key."""

    def __init__(self) -> None:
        self._tree: Tree = {}
        self._origins: dict[str, str] = {}

    def get(self, path: str, default: Any = None) -> Any:
        """Returns the value at a dotted path, or `default` if no source set it."""
        node: Any = self._tree
        for part in split_key(path):
            if not isinstance(node, dict) or part not in node:
                return default
            node = node[part]
        return node

    def origin(self, path: str) -> str:
        """Returns the source that last set this key or a key below it; "" if none did."""
        if path in self._origins:
            return self._origins[path]
        below = [v for k, v in self._origins.items() if k.startswith((path + ".", path + "["))]
        return below[-1] if below else ""

    def is_set(self, key: str) -> bool:
        """Returns True if a source has this setting, also under an older key."""
        return any(name in self._origins for name in SETTINGS[key].keys)

    def read[Group: SettingGroup](
        self,
        group: type[Group],
        keys: Callable[[Declaration], Iterable[str]] = lambda field: field.keys,
    ) -> Group:
        """Returns the settings of a group. Derived fields have their defaults. Raises SettingError.

        Of the `keys` of a field, the first one that is set counts.
        """
        values = {}
        for field in declarations(group):
            if field.keys and field.is_group:
                values[field.name] = self.read(field.type)
            elif key := next((key for key in keys(field) if key in self._origins), None):
                values[field.name] = self._checked(field, key)
        return group(**values)

    def _checked(self, field: Declaration, key: str) -> Any:
        value = self.get(key)
        options = field.options
        if options.default_if and options.default_if(value):
            return field.default
        value = tuple(value) if isinstance(value, list) else value
        try:
            return options.rule(key, value) if options.rule else value
        except InvalidValueError as error:
            raise self.error(key, *error.args) from None

    def error(self, key: str, message: str, remedy: str) -> SettingError:
        """Returns the error for a wrong setting, with the source that set it."""
        return SettingError(message, key=key, source=self.origin(key), remedy=remedy)

    def add(self, source: ConfigSource) -> None:
        """Merges another source, which overrides earlier ones."""
        tree = dict(source.tree)
        for single, plural in (("check", "checks"), ("service", "services")):
            # A single definition is added to the list. Otherwise, a later one would replace an earlier one.
            if single in tree:
                tree[plural] = [*tree.get(plural, ()), *tree.pop(single)]
        self._merge(into=self._tree, tree=tree, schema=ROOT, source=source.name, path="")

    def _merge(self, into: Tree, tree: Tree, schema: Any, source: str, path: str) -> None:
        for key, value in tree.items():
            spec = schema.get(key) if isinstance(schema, dict) else None
            old = into.get(key)
            if isinstance(spec, dict) and isinstance(value, dict):
                self._merge(
                    into=into.setdefault(key, {}),
                    tree=value,
                    schema=spec,
                    source=source,
                    path=f"{path}{key}.",
                )
                continue
            if isinstance(value, list):
                if value:
                    self._origins[path + key] = source
                into[key] = [*(old or ()), *value]
            elif isinstance(value, dict):
                into[key] = {**(old or {}), **value}
                self._origins[path + key] = source
            else:
                into[key] = value
                self._origins[path + key] = source


def merge(sources: Iterable[ConfigSource]) -> Merged:
    """Merges sources in the given order."""
    merged = Merged()
    for source in sources:
        merged.add(source)
    return merged
