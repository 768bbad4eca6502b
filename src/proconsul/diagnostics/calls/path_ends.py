"""The ends of a path test, as operators write them."""

from typing import NamedTuple, Self


class End(NamedTuple):
    """A datacenter, or a server or a service in it. At most one of `server` and `service` is set."""

    text: str
    datacenter: str
    """Empty if a server or service was named without one."""
    server: str = ""
    service: str = ""

    @classmethod
    def parse(cls, text: str) -> Self:
        """Reads `DC`, `server:NODE[@DC]` or `service:NAME[@DC]`. Raises ValueError."""
        kind, colon, rest = text.partition(":")
        if text and not colon and "@" not in text:
            return cls(text, text)
        name, at, datacenter = rest.rpartition("@") if "@" in rest else (rest, "", "")
        if kind not in {"server", "service"} or not name or (at and not datacenter):
            raise ValueError(f"{text!r} is none of DC, server:NODE[@DC] and service:NAME[@DC]")
        return cls(text, datacenter, **{kind: name})
