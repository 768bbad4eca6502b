"""Which keys a site holds, by "Share keys" in docs/how-to/federation.md."""

from __future__ import annotations

from dataclasses import dataclass, field

from tests.support.histories.intent.policy import Content, Refused


@dataclass
class Keys:
    values: dict[str, str] = field(default_factory=dict)
    copies: set[str] = field(default_factory=set)
    """The prefixes that follow the primary, and refuse writes."""
    conflicts: set[str] = field(default_factory=set)
    """The prefixes that are shared with the site, but would replace keys of its own."""

    def write(self, key: str, value: str) -> None:
        """An empty value deletes the key."""
        if key.startswith(tuple(self.copies)):
            raise Refused("read-only copy")
        self.values = {name: text for name, text in (self.values | {key: value}).items() if text}

    def follow(self, originals: Keys, shares: list[Content]) -> None:
        """Copies the prefixes of these entries, except where that would replace a key of the site's own."""
        own = {key for key in self.values if not key.startswith(tuple(self.copies))}
        at_risk = {key for key in own if self.values[key] != originals.values.get(key)}
        self.copies = set()
        self.conflicts = set()
        for share in shares:
            prefix = share["prefix"]
            if "overwrite" not in share and any(key.startswith(prefix) for key in at_risk):
                self.conflicts.add(prefix)
                continue
            self.copies.add(prefix)
            others = {key: text for key, text in self.values.items() if not key.startswith(prefix)}
            copy = {key: text for key, text in originals.values.items() if key.startswith(prefix)}
            self.values = others | copy
