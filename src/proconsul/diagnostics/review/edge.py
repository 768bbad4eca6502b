"""Says which routes, listeners and policies of API gateways would have no effect after a write.

The write is accepted, as in Consul, since the missing entry may follow. The verdicts are the conditions that
the leader would then store in the statuses.
"""

from collections.abc import Iterator, Mapping

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.acme_certificate import ACME_CERTIFICATE
from proconsul.domain.mesh.config_entries.certificates import INLINE_CERTIFICATE
from proconsul.domain.mesh.config_entries.gateway_policy import GATEWAY_POLICY
from proconsul.domain.mesh.config_entries.keys import EntryKey, entry_key
from proconsul.domain.mesh.config_entries.resolve import Find
from proconsul.domain.mesh.config_entries.status import StatusCondition
from proconsul.domain.mesh.edge.binding import RouteEntry, bind_checked, check_route, gateways_of
from proconsul.domain.mesh.edge.conditions import (
    RESOLVED_REFS,
    gateway_conditions,
    is_failure,
    route_conditions,
)
from proconsul.domain.mesh.edge.derived import gateway_referents, route_referents
from proconsul.domain.review.types import UNMATCHED, Remark
from proconsul.state.store import Store
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote
from proconsul.util.steps import Steps

_POLICY_SUBJECTS = {
    GATEWAY_POLICY: (c.API_GATEWAY, c.INGRESS_GATEWAY),
    c.ROUTE_POLICY: (c.HTTP_ROUTE,),
}
"""A policy applies to the entry with its name, which has one of these kinds."""


def edge_remarks(
    store: Store,
    changed: Mapping[EntryKey, c.ConfigEntry | None],
    datacenter: str,
    authorizer: Authorizer,
) -> Steps[list[Remark]]:
    """Returns the warnings for the written entries, and for the routes that a changed gateway drops."""
    stored = store.config_entries.find

    def find(kind: str, name: str) -> c.ConfigEntry | None:
        key = entry_key(kind, name)
        return changed[key] if key in changed else stored(kind, name)

    texts: list[str] = []
    for entry in filter(None, changed.values()):
        texts += _problems(entry, find, datacenter)
        yield
    gateways = {name for kind, name in changed if kind == c.API_GATEWAY}
    for key, entry in list(store.tables.config_entries.items()) if gateways else ():
        is_other_route = isinstance(entry, RouteEntry) and key not in changed
        if is_other_route and entry.can_read(authorizer) and _has_parent(entry, gateways):
            before = set(_problems(entry, stored, datacenter))
            texts += (text for text in _problems(entry, find, datacenter) if text not in before)
        yield
    return [Remark(UNMATCHED, text, is_warning=True) for text in texts]


def _has_parent(route: c.ConfigEntry, gateways: set[str]) -> bool:
    return isinstance(route, RouteEntry) and bool(gateways & set(map(go_lower, gateways_of(route))))


def _problems(entry: c.ConfigEntry, find: Find, datacenter: str) -> Iterator[str]:
    title = f"The {entry.KIND} {go_quote(entry.name)}"
    if isinstance(entry, RouteEntry):
        for row in _route_failures(entry, find, datacenter):
            if row.resource and row.resource.name:
                gateway = go_quote(row.resource.name)
                yield f"{title} gets no calls from the gateway {gateway}: {row.message}."
            else:
                yield f"{title} does not work: {row.message}."
    elif isinstance(entry, c.APIGatewayConfigEntry):
        binding = bind_checked(entry, (), gateway_referents(entry, _with_orders(find)))
        for row in filter(is_failure, gateway_conditions(binding)):
            if row.type == RESOLVED_REFS and row.resource:
                yield f"{title} has a fault in its listener {row.resource.section_name}: {row.message}."
    elif (kinds := _POLICY_SUBJECTS.get(entry.KIND)) and not any(
        find(kind, entry.name) for kind in kinds
    ):
        yield f"{title} has no effect, because no {' or '.join(kinds)} has that name."


def _route_failures(route: RouteEntry, find: Find, datacenter: str) -> list[StatusCondition]:
    checked = check_route(route, route_referents(route, find, datacenter))
    parents = filter(None, (find(c.API_GATEWAY, name) for name in gateways_of(route)))
    conditions = route_conditions(checked, {row.name: row for row in parents})
    return list(filter(is_failure, conditions))


def _with_orders(find: Find) -> Find:
    """Counts a certificate that is ordered by ACME as present, since it needs the gateway to be issued."""

    def with_orders(kind: str, name: str) -> object:
        return find(kind, name) or (kind == INLINE_CERTIFICATE and find(ACME_CERTIFICATE, name))

    return with_orders
