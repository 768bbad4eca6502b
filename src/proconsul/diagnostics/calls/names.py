"""Reads the places in names such as `api.dc2`, `ledger.bank.peer` and `db:5432`. There is no I/O here.

Consul allows dots and colons in the name of a service. So a name stays whole if the catalog has such a
service, or if the source has such an upstream.
"""

import re

from proconsul.diagnostics.calls.facts import Facts, MeshCall
from proconsul.domain.mesh.upstream_names import UpstreamName
from proconsul.domain.peering.report_names import split_imported_name
from proconsul.util.gocase import go_lower


def resolve_names(facts: Facts) -> MeshCall | None:
    """Returns `facts.call` with the places in their own fields, or None if two places contradict."""
    given = facts.call
    source = resolve_name(facts, given.source, given.datacenter)
    datacenter = source.datacenter or given.datacenter
    target = resolve_name(facts, given.destination, datacenter, caller=source.service)
    call = MeshCall(
        source=source.service,
        destination=target.service,
        datacenter=datacenter,
        upstream_datacenter=target.datacenter or given.upstream_datacenter,
        upstream_peer=target.peer or given.upstream_peer,
        source_peer=source.peer or given.source_peer,
        upstream_port="" if target.port is None else str(target.port),
        dial=given.dial,
    )
    is_consistent = (
        given.datacenter in (facts.home, datacenter)
        and given.upstream_datacenter in ("", call.upstream_datacenter)
        and given.upstream_peer in ("", call.upstream_peer)
        and given.source_peer in ("", call.source_peer)
        and not (call.upstream_peer and (call.upstream_datacenter or call.source_peer))
        and not (call.source_peer and call.upstream_datacenter not in ("", datacenter))
        and source.port is None
        and not (call.dial and call.source_peer)
    )
    return call if is_consistent else None


def resolve_name(facts: Facts, text: str, datacenter: str, caller: str = "") -> UpstreamName:
    """Returns the service and the place that `text` means in a datacenter, or to a `caller` there."""
    whole = UpstreamName(text)
    if (name := split_name(_without_domain(text, caller))) == whole:
        return whole
    registered = [
        *facts.instances(text, datacenter, connect=False).rows,
        *facts.instances(text, datacenter, connect=True).rows,
    ]
    sidecars = facts.instances(caller, datacenter, connect=True).rows if caller else ()
    upstreams = (each for sidecar in sidecars for each in sidecar.service.proxy.upstreams or ())
    is_upstream = any(go_lower(each.destination_name) == go_lower(text) for each in upstreams)
    return whole if registered or is_upstream else name


def _without_domain(text: str, caller: str) -> str:
    """Turns a host name such as `db.from.web.mesh.consul:5432` into `db`. Its port selects no upstream."""
    return re.sub(rf"(?i)(\.from\.{re.escape(caller)})?\.mesh\.consul\.?(:\d+)?$", "", text)


def split_name(text: str) -> UpstreamName:
    """Splits a name as `services add` takes it, or as reports print it, without asking the catalog."""
    service, peer = split_imported_name(text)
    return UpstreamName.parse(text) or UpstreamName(service, peer=peer)
