"""Looks up what commands and the console need to know before they write or propose an intention."""

from collections.abc import Collection, Iterable
from contextlib import suppress

from proconsul.diagnostics.calls.intentions import matches_request
from proconsul.diagnostics.client import FAILURES
from proconsul.diagnostics.inventory.client import PING_S, InventoryClient
from proconsul.domain.error_decoder import GroupNameError, is_error
from proconsul.domain.errors import AccessDeniedError
from proconsul.domain.mesh.call.access import CalledSide, Caller, Enforcer, Policy, decide
from proconsul.domain.mesh.caller_sites import CallerSite
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.dotted_names import DottedName
from proconsul.domain.mesh.intentions.repair import DeniedCall
from proconsul.domain.options import ServiceSpecificRequest
from proconsul.rpc import methods


async def mistaken_names(
    client: InventoryClient, names: Iterable[str], datacenters: Collection[str]
) -> dict[DottedName, bool]:
    """Returns the unregistered names that contain a site or a peer. True marks a group.

    A datacenter that does not respond counts as having no such service.
    """
    dotted = set(filter(None, map(DottedName.parse, names)))
    others = {name.site for name in dotted if name.site}.difference(datacenters)
    groups = {site for site in sorted(others) if await _is_group(client, site)}
    suspects = {
        name for name in dotted if name.means_place(datacenters, is_group=name.site in groups)
    }

    async def registered(datacenter: str) -> list[DottedName]:
        return [name for name in suspects if await _is_registered(client, name.text, datacenter)]

    found = await client.everywhere(registered) if suspects else {}
    mistaken = suspects.difference(*filter(None, found.values()))
    return {name: name.site in groups for name in mistaken}


async def _is_group(client: InventoryClient, name: str) -> bool:
    """Servers refuse a ping of a group as such. Reading its entry would need `operator:read`."""
    try:
        await client.ping(name)
    except FAILURES as error:
        return is_error(str(error), GroupNameError)
    return False


async def _is_registered(client: InventoryClient, service: str, datacenter: str) -> bool:
    """Instances that the token may not read count, too. So does a sidecar without its application."""
    for connect in (False, True):
        request = ServiceSpecificRequest(
            datacenter=datacenter, service_name=service, connect=connect
        )
        found = await client.call(methods.HEALTH_SERVICE_NODES, request, PING_S)
        if found.nodes or found.is_filtered:
            return True
    return False


async def narrowest_rule(client: InventoryClient, call: DeniedCall, here: str) -> tuple[str, str]:
    """Returns the sides of the intention that allows a call, by the servers of `here`. Raises `FAILURES`."""

    async def match(*services: str) -> ixn.IndexedIntentionMatches:
        return await client.call(methods.INTENTION_MATCH, matches_request(here, *services))

    found = await match()  # This needs no permission.
    with suppress(AccessDeniedError):
        found = await match(call.service)
    site = CallerSite.of(call.origin, call.target, found.branches or ())
    call = call._replace(leaves_branch=site.is_confined)
    decision = decide(
        Caller(call.source, call.origin, peer=""),
        CalledSide(call.service, call.target, Enforcer.ENVOY_HTTP),
        Policy.of_match(found, default_allows=False),
    )
    return call.narrowest_rule(found.nameable_sides or (), decision.intention)
