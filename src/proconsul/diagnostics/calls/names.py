"""Finds the services that users mean by names such as `Web`, `api.dc2` and `db:5432`. There is no I/O here.

Consul allows dots and colons in the name of a service. So a name stays whole if the catalog has such a
service, or if the source has such an upstream.
"""

import re
from difflib import get_close_matches

from proconsul.diagnostics.calls.facts import Dial, Facts, MeshCall
from proconsul.diagnostics.calls.intentions import known_branches
from proconsul.diagnostics.calls.report import Hop
from proconsul.domain.diagnosis.causes import calls
from proconsul.domain.federation.remedies import investigate
from proconsul.domain.mesh.call.arrival import InstanceRows
from proconsul.domain.mesh.report_names import split_imported_name
from proconsul.domain.mesh.requests import DiscoveryChainRequest
from proconsul.domain.mesh.upstream_names import UpstreamName
from proconsul.domain.options import DatacentersRequest, DCSpecificRequest
from proconsul.rpc import methods
from proconsul.util.gocase import go_lower


def resolve_names(facts: Facts) -> MeshCall | None:
    """Returns `facts.call` with the places in their own fields, or None if two places contradict."""
    given = facts.call
    source = resolve_name(facts, given.source, given.datacenter)
    datacenter = source.datacenter or given.datacenter
    target = resolve_name(facts, given.destination, datacenter, caller=source.service)
    # `connect dial` and a peer present the name as it is given, and intentions tell spellings apart.
    is_literal = given.dial is Dial.GIVEN or source.peer or given.source_peer
    callers = () if is_literal else _registered(facts, source.service, datacenter)
    call = MeshCall(
        source=spelling_in(callers, source.service),
        destination=spelling_in(_registered(facts, target.service, datacenter), target.service),
        datacenter=datacenter,
        upstream_datacenter=target.datacenter or given.upstream_datacenter,
        upstream_peer=target.peer or given.upstream_peer,
        source_peer=source.peer or given.source_peer,
        upstream_port="" if target.port is None else str(target.port),
        dial=given.dial,
        device_port=target.device_port,
        is_udp=target.is_udp,
    )
    is_consistent = (
        given.datacenter in (facts.home, datacenter)
        and given.upstream_datacenter in ("", call.upstream_datacenter)
        and given.upstream_peer in ("", call.upstream_peer)
        and given.source_peer in ("", call.source_peer)
        and not (call.upstream_peer and (call.upstream_datacenter or call.source_peer))
        and not (call.source_peer and call.upstream_datacenter not in ("", datacenter))
        and source.port is None
        and not source.device_port
        and not (call.dial and call.source_peer)
    )
    return call if is_consistent else None


def resolve_name(facts: Facts, text: str, datacenter: str, caller: str = "") -> UpstreamName:
    """Returns the service and the place that `text` means in a datacenter, or to a `caller` there."""
    whole = UpstreamName(text)
    if (name := split_name(_without_domain(text, caller))) == whole:
        return whole
    sidecars = facts.instances(caller, datacenter, connect=True).rows if caller else ()
    upstreams = (each for sidecar in sidecars for each in sidecar.service.proxy.upstreams or ())
    is_upstream = any(go_lower(each.destination_name) == go_lower(text) for each in upstreams)
    return whole if _registered(facts, text, datacenter) or is_upstream else name


def _without_domain(text: str, caller: str) -> str:
    """Turns a host name such as `db.from.web.mesh.consul:5432` into `db`. Its port selects no upstream."""
    return re.sub(
        rf"(?i)(\.from\.{re.escape(caller)})?\.mesh\.consul\.?(/\d+)?(:\d+)?$", r"\2", text
    )


def split_name(text: str) -> UpstreamName:
    """Splits a name as `services add` takes it, or as reports print it, without asking the catalog."""
    service, peer = split_imported_name(text)
    return UpstreamName.parse(text) or UpstreamName(service, peer=peer)


def _registered(facts: Facts, service: str, datacenter: str) -> InstanceRows:
    """Returns the proxies and the instances of a service."""
    lists = (facts.instances(service, datacenter, connect=connect) for connect in (True, False))
    return [row for listed in lists for row in listed.rows]


def spelling_in(rows: InstanceRows, service: str) -> str:
    """Returns the name under which these rows have a service. The catalog ignores its capitals."""
    names = (row.service.proxy.destination_service_name or row.service.service for row in rows)
    spellings = [name for name in names if go_lower(name) == go_lower(service)]
    return service if service in spellings else next(iter(spellings), service)


def places_of(facts: Facts, service: str, first: str) -> list[str]:
    """Returns `first` if a service runs there, and else the other datacenters in which it is seen."""
    if _registered(facts, service, first) or facts.instances(service, first, connect=True).error:
        return [first]
    if not facts.authorizer.service_read(service):
        return []
    names = facts.get(methods.CATALOG_LIST_DATACENTERS, DatacentersRequest(for_reports=True))
    return [name for name in names.response or () if _registered(facts, service, name)]


def misspelling_hop(facts: Facts) -> Hop | None:
    """Returns a hop if the destination neither runs anywhere, nor leads to another service."""
    call = facts.call
    name = call.destination
    here = call.datacenter
    # A branch does not see all services, and a peer shows only those that it exports.
    if call.upstream_peer or facts.home in known_branches(facts):
        return None
    request = DiscoveryChainRequest(name=name, datacenter=here, evaluate_in_datacenter=here)
    found = facts.get(methods.DISCOVERY_CHAIN_GET, request).response
    if not found or not facts.authorizer.reads_whole_catalog():
        return None
    leads_elsewhere = any(row.peer or row.service != name for row in found.chain.targets.values())
    if leads_elsewhere or places_of(facts, name, here):
        return None
    sidecars = facts.instances(call.source, here, connect=True).rows
    known = {up.destination_name for row in sidecars for up in row.service.proxy.upstreams or ()}
    listed = facts.get(methods.CATALOG_LIST_SERVICES, DCSpecificRequest(datacenter=here)).response
    similar = get_close_matches(name, known.union((listed and listed.services) or ()), n=1)
    reason = f"{name} is not registered in any datacenter that answers."
    reason += f" Did you mean {similar[0]}?" if similar else ""
    remedy = investigate("check the name, or add the service")
    return Hop("destination", here).fails(
        calls.NOT_REGISTERED.found(reason, service=name, remedy=remedy)
    )
