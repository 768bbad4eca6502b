"""Names the running services whose protocol a change of config entries would alter.

A proxy that takes SSH or PostgreSQL for HTTP fails all of its calls, and one line in `proxy-defaults` can do
that in every site.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from proconsul.client import ApiError, Client, models
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.service_defaults import protocol_of
from proconsul.util.command_errors import CommandError
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import go_lower
from proconsul.util.listing import some_names
from proconsul.util.printable import printable
from proconsul.util.quoting import quoted_name

type Entries = Mapping[tuple[str, str], kinds.ConfigEntry]
"""By kind, and by name in lower case."""

_PIN_REMEDY = "To keep the protocol of a service, set Protocol in its service-defaults"
_GLOBAL = kinds.PROXY_DEFAULTS, kinds.PROXY_CONFIG_GLOBAL
_SITES_SHOWN = 3


@dataclass
class ProtocolChanges:
    """Sentences for the operator."""

    chosen: list[str] = field(default_factory=list)
    """About the services that have chosen a protocol, by their `service-defaults` or in their branch."""
    inherited: list[str] = field(default_factory=list)
    """About the services that have not chosen it, and the sites in which there may be more."""


def protocol_changes(client: Client, old: Entries, new: Entries) -> ProtocolChanges:
    """Asks all datacenters, but only if some service could get another protocol."""
    changes = ProtocolChanges()
    names = {name for kind, name in {*old, *new} if kind == kinds.SERVICE_DEFAULTS}
    altered = [name for name in ("", *names) if _protocol(old, name) != _protocol(new, name)]
    # The primary's entry also replaces a branch's own, even with the protocol of all other services.
    replacing = {name for name in names if _own(old, name) is None and _own(new, name) is not None}
    if not (altered or replacing):
        return changes
    try:
        inheriting = client.config.protocols()
    except ApiError as error:
        unknown = f"The running services could not be listed ({error})"
    else:
        unknown = f"{some_names(inheriting.unknown)} did not respond" if inheriting.unknown else ""
        for alteration, sites in sorted(_alterations(inheriting.services, old, new).items()):
            is_chosen = alteration.is_only_for_callers or _own(new, alteration.service)
            (changes.chosen if is_chosen else changes.inherited).append(alteration.describe(sites))
    if unknown and any(not _own(new, name) for name in altered):
        changes.inherited.append(printable(f"{unknown}, so further services may change"))
    return changes


class _Alteration(NamedTuple):
    service: str
    before: str
    after: str
    is_only_for_callers: bool = False
    """True if a branch keeps its own protocol. Other datacenters do not know that one."""

    def describe(self, sites: list[str]) -> str:
        subject = f"{quoted_name(self.service)} in {some_names(sites, _SITES_SHOWN)}"
        verb = "changes"
        if self.is_only_for_callers:
            verb = "keeps its protocol, but its callers in other datacenters change"
        return printable(f"{subject} {verb} from {self.before} to {self.after}")


def _alterations(
    inheriting: Iterable[models.InheritingService], old: Entries, new: Entries
) -> dict[_Alteration, list[str]]:
    """Returns the datacenters in which each alteration happens."""
    found: dict[_Alteration, list[str]] = {}
    for row in inheriting:
        before, after = (_protocol(side, row.name, row.branch_protocol) for side in (old, new))
        alteration = _Alteration(row.name, before, after)
        if before == after != _protocol(new, row.name):
            before, after = (_protocol(side, row.name) for side in (old, new))
            alteration = _Alteration(row.name, before, after, is_only_for_callers=True)
        if alteration.before != alteration.after:
            found.setdefault(alteration, []).append(row.datacenter)
    return found


def _own(entries: Entries, service: str) -> str | None:
    """Returns the `Protocol` in a service's defaults, which may be empty, or None if it has none."""
    defaults = entries.get((kinds.SERVICE_DEFAULTS, go_lower(service)))
    return go_lower(defaults.protocol) if isinstance(defaults, kinds.ServiceConfigEntry) else None


def _protocol(entries: Entries, service: str, branch_protocol: str = "") -> str:
    """The service "" stands for all that have no entry."""
    own = _own(entries, service)
    proxy = entries.get(_GLOBAL)
    inherited = protocol_of(None, proxy if isinstance(proxy, kinds.ProxyConfigEntry) else None)
    return (branch_protocol if own is None else own) or inherited


def changes_by_write(
    client: Client, kind: str, name: str, entry: kinds.ConfigEntry | None
) -> list[str]:
    """Returns the warnings for a single write, or a deletion if `entry` is None. Call it before that."""
    if kind not in (kinds.PROXY_DEFAULTS, kinds.SERVICE_DEFAULTS):
        return []
    key = _GLOBAL if kind == kinds.PROXY_DEFAULTS else (kind, go_lower(name))
    with suppress(CommandError, ProconsulError):  # The write reports its own errors.
        bodies = [client.config.get(*_GLOBAL)]
        bodies += (
            client.config.list(kinds.SERVICE_DEFAULTS)
            if key == _GLOBAL
            else [client.config.get(*key)]
        )
        stored = map(from_map, filter(None, bodies))
        old = {(row.KIND, go_lower(row.name)): row for row in stored}
        new = {other: row for other, row in old.items() if other != key}
        changes = protocol_changes(client, old, new | ({key: entry} if entry else {}))
        return describe(changes)
    return []


def describe(changes: ProtocolChanges) -> list[str]:
    """Returns the lines of a warning, or none."""
    lines = [f"  {line}" for line in (*changes.inherited, *changes.chosen)]
    head = "Warning: Calls fail if a service gets a protocol that it does not speak. This change means:"
    return [head, *lines, _PIN_REMEDY] if lines else []
