"""Which keys a site holds, by "Share keys" in docs/how-to/shared-data.md.

A site follows the primary through every edit of the entries, but never loses a value unasked that it has
written itself, or that the primary never had. No two writes of a history have the same value.
"""

from dataclasses import dataclass, field

from tests.support.histories.intent.policy import Content


@dataclass
class Keys:
    values: dict[str, str] = field(default_factory=dict)
    written: set[str] = field(default_factory=set)
    """The keys that were written here, and have not been part of a shared prefix since."""
    known: set[tuple[str, str]] = field(default_factory=set)
    """All keys and values from which the present ones descend."""
    shared: set[str] = field(default_factory=set)
    """The prefixes of the originals in the primary, and of the read-only copies elsewhere."""
    once_shared: set[str] = field(default_factory=set)
    has_conflict: bool = False
    """True if a prefix is not copied whole, although it is shared with the site."""

    def write(self, key: str, value: str) -> None:
        """An empty value deletes the key."""
        self.values = {name: text for name, text in (self.values | {key: value}).items() if text}
        self.written.add(key)
        self.known.add((key, value))

    def share(self, prefixes: set[str]) -> None:
        self.shared = prefixes
        self.has_conflict = False
        self.once_shared |= prefixes
        self.written = {key for key in self.written if not key.startswith(tuple(prefixes))}

    def follow(self, originals: Keys, shares: list[Content]) -> None:
        """Copies each prefix. If a key is in the way, only its parts that were shared before follow."""
        obstacles = {
            key
            for key, value in self.values.items()
            if value != originals.values.get(key)
            and (key in self.written or (key, value) not in originals.known)
        }
        copies = set()
        for share in shares:
            prefix = share["prefix"]
            parts = {prefix, *(part for part in self.once_shared if part.startswith(prefix))}
            blocked = {part for part in parts for key in obstacles if key.startswith(part)}
            copies |= parts if "overwrite" in share else parts - blocked
        self.share(copies)
        self.has_conflict = any(share["prefix"] not in copies for share in shares)
        copied = tuple(copies)
        self.values = {key: text for key, text in self.values.items() if not key.startswith(copied)}
        self.values |= {
            key: text for key, text in originals.values.items() if key.startswith(copied)
        }
        self.known |= {row for row in originals.known if row[0].startswith(copied)}
