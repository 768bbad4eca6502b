"""Finds what keeps an outbound-only site from opening tunnels, from a relay's own records.

Probes cannot find these causes, because every missing tunnel looks like a closed firewall.
"""

import asyncio
import json
from collections.abc import Callable, Mapping
from copy import replace

from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.diagnosis.findings import Component, FaultPlace, Finding
from proconsul.domain.federation.known_addresses import KNOWN_ADDRESSES, KnownAddresses
from proconsul.domain.federation.remedies import Clause
from proconsul.domain.federation.states import addresses, exposed, usable
from proconsul.pki.certificates import facts_of
from proconsul.runtime.polling import next_poll
from proconsul.server.context import ServerContext
from proconsul.server.subsystem import Subsystem
from proconsul.util.address import host_port, is_ip, parse_host_port
from proconsul.util.clock import rfc3339
from proconsul.util.listing import some_names
from proconsul.util.printable import plain_name

LOOK_S = 10.0


class TunnelObstacles:
    """`last_seen` has Unix seconds, and `has_called_since` takes a time of the event loop."""

    def __init__(
        self,
        context: ServerContext,
        last_seen: Mapping[str, float],
        has_called_since: Callable[[str, float], bool],
    ) -> None:
        self._context = context
        self._last_seen = last_seen
        self._has_called_since = has_called_since

    def subsystem(self) -> Subsystem:
        """Returns the leader routine that keeps the record `KNOWN_ADDRESSES`."""
        return Subsystem([], leader_routines={"known-addresses": self._keep_record})

    def relay_moved(self, site: str) -> Finding | None:
        """Returns a finding if the site knows none of our working gateways, and has no other relay.

        A site that knows a DNS name gets none, because that name may lead to the new address.
        """
        context = self._context
        here = context.datacenter
        if context.membership.roles.topology.relays != (here,):
            return None
        gateways = usable(context.store.catalog.mesh_gateways().value)
        present = [host_port(address) for address in addresses(gateways, wan=True)]
        by_site = self._stored()
        known = by_site.get(site)
        if not (present and known) or set(known) & set(present):
            return None
        if not all(is_ip(parse_host_port(address)[0]) for address in known):
            return None
        sites = sorted(name for name, others in by_site.items() if others == known)
        former = " and ".join(map(plain_name, known))
        present = [*map(plain_name, present)]
        finding = routes.RELAY_MOVED.found(
            f"the gateway of {here} is now at {' and '.join(present)}, but {site} is outbound-only"
            f" and was last in contact when it was at {former}",
            datacenter=site,
            values={
                "sites": Clause(some_names(sites)),
                "addresses": Clause(json.dumps(present)),
                "former": Clause(former),
                "relay": here,
            },
        )
        return replace(finding, fault=FaultPlace(Component.GATEWAY, here))

    def root_expired(self, site: str) -> Finding | None:
        """Returns a finding if the latest root that a branch has published has expired."""
        row = self._context.membership.current.branch_roots.get(site)
        if not (row and row.certificates):
            return None
        ends_s = facts_of(row.certificates[0]).validity.ends_s
        if ends_s > self._context.unix_ns() / 1e9:
            return None
        finding = routes.BRANCH_ROOT_EXPIRED.found(
            f"the mesh's root of the branch {site} expired at {rfc3339(ends_s)}, so its tunnels and"
            " the calls of its services are refused",
            datacenter=site,
        )
        return replace(finding, fault=FaultPlace(Component.CERTIFICATE, site))

    def _stored(self) -> dict[str, tuple[str, ...]]:
        record = self._context.store.metadata.get(KNOWN_ADDRESSES).value
        return record.by_site if record else {}

    async def _keep_record(self) -> None:
        """A site has learnt our addresses once it was in contact after they last changed.

        A new site has them from its invitation. Nothing is written while they stay the same.
        """
        context = self._context
        clock = asyncio.get_running_loop().time
        present: tuple[str, ...] = ()
        changed_at = clock()
        while True:
            roles = context.membership.roles
            if roles.outbound_only and context.datacenter in roles.topology.relays:
                gateways = exposed(context.store.catalog.mesh_gateways().value)
                registered = tuple(map(host_port, addresses(gateways, wan=True)))
                if registered != present:
                    present = registered
                    changed_at = clock()
                stored = self._stored()
                by_site = {
                    site: present
                    if self._was_in_contact(site, changed_at)
                    else stored.get(site, present)
                    for site in sorted(roles.outbound_only)
                }
                if present and by_site != stored:
                    await context.put_record(KNOWN_ADDRESSES, KnownAddresses(by_site))
            await next_poll(LOOK_S)

    def _was_in_contact(self, site: str, since: float) -> bool:
        elapsed_s = asyncio.get_running_loop().time() - since
        since_s = self._context.unix_ns() / 1e9 - elapsed_s
        return self._last_seen.get(site, 0.0) > since_s or self._has_called_since(site, since)
