"""Names the running services whose protocol a change of config entries would alter.

A proxy that takes SSH or PostgreSQL for HTTP fails all of its calls, and one line in `proxy-defaults` can do
that in every site.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from proconsul.diagnostics.client import FAILURES
from proconsul.diagnostics.inventory.client import InventoryClient
from proconsul.diagnostics.inventory.protocols import InheritingService, inheriting_services
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.keys import EntryKey
from proconsul.domain.mesh.config_entries.service_defaults import protocol_of
from proconsul.domain.review.types import INHERITED_PROTOCOL, PROTOCOL, Remark
from proconsul.server.context import ServerContext
from proconsul.util.gocase import go_lower
from proconsul.util.listing import some_names
from proconsul.util.quoting import quoted_name

type Entries = Mapping[EntryKey, kinds.ConfigEntry | None]

_GLOBAL = kinds.PROXY_DEFAULTS, kinds.PROXY_CONFIG_GLOBAL
_SITES_SHOWN = 3
_ADVICE = (
    "Calls fail if a service gets a protocol that it does not speak. To keep the protocol of a service,"
    " set Protocol in its service-defaults."
)


async def protocol_remarks(
    context: ServerContext, client: InventoryClient, authorizer: Authorizer, changed: Entries
) -> list[Remark]:
    """Asks all datacenters, but only if some service could get another protocol.

    A service has *chosen* its protocol by its `service-defaults` or in its branch, and inherits it otherwise.
    """
    if not any(kind in (kinds.SERVICE_DEFAULTS, kinds.PROXY_DEFAULTS) for kind, _ in changed):
        return []
    old: Entries = dict(context.store.tables.config_entries)
    new = {**old, **changed}
    names = {name for kind, name in {*old, *new} if kind == kinds.SERVICE_DEFAULTS}
    altered = [name for name in ("", *names) if _protocol(old, name) != _protocol(new, name)]
    # The primary's entry also replaces a branch's own, even with the protocol of all other services.
    if not (
        altered or any(_own(old, name) is None and _own(new, name) is not None for name in names)
    ):
        return []
    services, unknown = await _running(client, authorizer)
    remarks = []
    for alteration, sites in sorted(_alterations(services, old, new).items()):
        is_chosen = alteration.is_only_for_callers or _own(new, alteration.service)
        remarks.append(
            Remark(PROTOCOL if is_chosen else INHERITED_PROTOCOL, alteration.describe(sites), True)
        )
    if unknown and any(not _own(new, name) for name in altered):
        remarks.append(
            Remark(INHERITED_PROTOCOL, f"{unknown}, so further services may change.", True)
        )
    return [Remark(PROTOCOL, _ADVICE, True), *remarks] if remarks else []


async def _running(
    client: InventoryClient, authorizer: Authorizer
) -> tuple[list[InheritingService], str]:
    """Returns the services that the token may read, and why there may be others."""
    if not authorizer.service_read_any():
        return [], "The running services could not be listed without service:read"
    try:
        found = await inheriting_services(client)
    except FAILURES as error:
        return [], f"The running services could not be listed ({error})"
    return found.services, f"{some_names(found.unknown)} did not respond" if found.unknown else ""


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
        return f"{subject} {verb} from {self.before} to {self.after}."


def _alterations(
    inheriting: Iterable[InheritingService], old: Entries, new: Entries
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
