"""Reads the free-form `config` of proxies and upstreams.

The values are weakly typed, as for the reference's agent/xds/config.go: a number may be text, and the case of
keys does not matter. A value that makes no sense counts as not set.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from proconsul.util.goduration import parse_duration

NUMBER_MAX = (1 << 31) - 1
_TRUE = frozenset({"1", "t", "true", "yes"})


class Settings:
    """One map of settings. Where a method takes several names, the first that is set counts."""

    def __init__(self, config: Any) -> None:
        self.values: dict[str, Any] = {}
        """The settings by their names in lower case."""
        blocks = config if isinstance(config, list) else [config]  # HCL makes a list of a block
        for block in blocks:
            if block and isinstance(block, Mapping):
                self.values |= {str(key).lower(): value for key, value in block.items()}

    def __iter__(self) -> Iterator[str]:
        return iter(self.values)

    def block(self, *names: str) -> Settings:
        """Returns nested settings, which may be empty."""
        return Settings(self._value(names))

    def text(self, *names: str) -> str:
        """Returns a value as text, or ""."""
        value = self._value(names)
        if isinstance(value, bytes):
            return value.decode(errors="replace")
        return "" if value is None else str(value)

    def texts(self, name: str) -> list[str]:
        """Returns a list of texts. A single value counts as a list of one."""
        value = self._value((name,)) or []
        return [str(item) for item in (value if isinstance(value, list) else [value])]

    def flag(self, *names: str) -> bool:
        """Returns True if a switch is on."""
        return self.text(*names).lower() in _TRUE

    def number(self, name: str) -> int | None:
        """Returns a whole number that is not negative and that Envoy can hold, or None."""
        if self._value((name,)) is None:
            return None
        try:
            number = int(float(self.text(name)))
        except ValueError, OverflowError:
            return None
        return min(number, NUMBER_MAX) if number >= 0 else None

    def seconds(self, name: str) -> float:
        """Returns a duration, or 0. It is given in ms if `name` ends with `_ms`, else in ns or as `22s`."""
        if name.endswith("_ms"):
            return (self.number(name) or 0) / 1000
        value = self._value((name,))
        text = f"{value:.0f}ns" if isinstance(value, int | float) else self.text(name)
        try:
            return max(parse_duration(text), 0.0)
        except ValueError:
            return 0.0

    def _value(self, names: tuple[str, ...]) -> Any:
        for name in names if self.values else ():
            for key in (name.replace("_", ""), name):  # Go's spelling, such as `MaxFailures`, wins
                if key in self.values:
                    return self.values[key]
        return None
