"""What the primary asks the other datacenters before it adds or removes a person.

No site has to be reachable for either. For the services of a silent site, the primary uses the names that it
has last heard of.
"""

import asyncio
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass

from proconsul.compat.capabilities import Capability
from proconsul.domain.federation.history import NameList
from proconsul.domain.mesh.ca.people import CertifiedRequest
from proconsul.domain.mesh.config_entries.devices import DevicesConfigEntry
from proconsul.domain.options import DCSpecificRequest
from proconsul.rpc import methods
from proconsul.runtime.scope import run_concurrently
from proconsul.server.context import ServerContext
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import go_lower

RESPONSE_S = 2.0
_NEVER_NS = 2**63 - 1
"""The time of a removal that no site has heard of."""


@dataclass(frozen=True, slots=True)
class OtherSites:
    """The other datacenters as the federation's subsystems know them. By default there are none."""

    names: Callable[[], Collection[str]] = tuple
    absence: Callable[[str], str | None] = lambda _site: None
    """Describes a site that is known to be away. Such a site is not asked."""
    service_lists: Callable[[], Mapping[str, NameList]] = dict
    has_stated: Callable[[str, Capability], bool] = lambda _site, _needed: False
    """True if a site has stated a capability when it replicated. Branches announce none in gossip."""


async def knowledge_of(
    context: ServerContext, sites: OtherSites, person: str
) -> dict[str, bool | None]:
    """Returns whether each other site knows a person. It is None for a site that does not say."""
    found: dict[str, bool | None] = dict.fromkeys(sorted(sites.names()))

    async def ask(site: str) -> None:
        request = CertifiedRequest(datacenter=site, name=person, at_ns=_NEVER_NS)
        with suppress(ProconsulError, TimeoutError):
            async with asyncio.timeout(RESPONSE_S):
                response = await context.call_datacenter(methods.PEOPLE_CERTIFIED, site, request)
                found[site] = response.is_known

    await run_concurrently("people", (ask(site) for site in found if not sites.absence(site)))
    return found


async def registrations(
    context: ServerContext, sites: OtherSites, names: Collection[str], secret: str
) -> list[tuple[str, str]]:
    """Returns each of these lower-case names that a service has, with its datacenter.

    `secret` is the caller's token, with which the other catalogs are read.
    """
    found = {
        (name, context.datacenter) for name in names if context.store.catalog.has_service(name)
    }
    declared = context.store.config_entries.all_of_type(DevicesConfigEntry).value
    found.update((name, entry.name) for entry in declared for name in entry.names if name in names)
    found.update(row for row in _remembered(context, sites) if row[0] in names)

    async def ask(site: str) -> None:
        request = DCSpecificRequest(datacenter=site, token=secret)
        with suppress(ProconsulError, TimeoutError):
            async with asyncio.timeout(RESPONSE_S):
                response = await context.call(methods.CATALOG_LIST_SERVICES, request)
                registered = map(go_lower, response.services or ())
                found.update((name, site) for name in registered if name in names)

    present = (site for site in sorted(sites.names()) if not sites.absence(site))
    await run_concurrently("services", map(ask, present))
    return sorted(found)


def _remembered(context: ServerContext, sites: OtherSites) -> Iterator[tuple[str, str]]:
    """Yields the services that sites have reported, and those that active machines have declared."""
    for site, listed in sites.service_lists().items():
        yield from ((name, site) for name in go_lower(listed.lines).splitlines())
    yield from declared_services(context)


def declared_services(context: ServerContext) -> Iterator[tuple[str, str]]:
    """Yields the lower-case name and the datacenter of each service that an active machine has declared."""
    record = context.membership.refresh()
    for row in record.declarations.values():
        if (machine := record.machines.get(row.id)) and record.is_active(machine):
            yield from ((go_lower(service.name), row.datacenter) for service in row.added)
