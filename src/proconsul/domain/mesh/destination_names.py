"""How commands and URLs name the site of a called service: `dc:factory1/plc` and `group:eu/ssh`."""

import re
from typing import NamedTuple, Protocol, override

lazy from msgspec import UnsetType

SCOPE_PREFIXES = ("dc:", "group:")
"""How the destinations begin that name a datacenter or a group."""
_NAME = re.compile("[a-z0-9_-]{1,63}")


class Scope(NamedTuple):
    """The datacenters whose services an intention is about: one, a group, or by default all.

    It is false if it means all datacenters. At most one field is set. It is no `Struct`, because loading
    msgspec would add a sixth to the time of `intention list`.
    """

    datacenter: str = ""
    group: str = ""

    def __bool__(self) -> bool:
        return bool(self.datacenter or self.group)

    @override
    def __str__(self) -> str:
        if self.datacenter:
            return f"dc:{self.datacenter}"
        return f"group:{self.group}" if self.group else ""

    @property
    def breadth(self) -> int:
        """The key that orders intentions which differ only in their scope. The lowest one decides."""
        if self.datacenter:
            return 0
        return 1 if self.group else 2


class HasScope(Protocol):
    """An intention or a source of an entry, as the servers or the client represent it."""

    @property
    def destination_datacenter(self) -> str | UnsetType | None: ...

    @property
    def destination_group(self) -> str | UnsetType | None: ...


def scope_of(rule: HasScope) -> Scope:
    """Returns the scope of an intention, or of a source of an entry."""
    return Scope(rule.destination_datacenter or "", rule.destination_group or "")


def is_site_name(name: str) -> bool:
    """Returns True for what can name a datacenter or a group, in lower case."""
    return _NAME.fullmatch(name) is not None


def with_scope(scope: Scope, service: str) -> str:
    """Returns the name of a destination. The scope of all datacenters adds nothing."""
    return f"{scope}/{service}" if scope else service


def split_scope(destination: str) -> tuple[Scope, str]:
    """Returns the scope and the rest of a destination. Raises ValueError."""
    if not destination.startswith((*SCOPE_PREFIXES, "branches:", "branch:")):
        return Scope(), destination
    kind, _, rest = destination.partition(":")
    name, _, service = rest.partition("/")
    name = name.lower()
    if kind not in ("dc", "group") or not (service and is_site_name(name)) or "/" in service:
        raise ValueError("write dc:DATACENTER/SERVICE or group:GROUP/SERVICE")
    return Scope(datacenter=name) if kind == "dc" else Scope(group=name), service
