"""Compares the protocol at the two ends of a call. There is no I/O here.

A sidecar with an HTTP protocol refuses all other traffic, such as SSH. No handshake shows that, and nobody
knows what the application sends. So a call `depends` wherever something suggests that it is not HTTP.
"""

from collections.abc import Iterator

from proconsul.diagnostics.calls.evaluator import served_protocol
from proconsul.diagnostics.calls.facts import Facts
from proconsul.diagnostics.calls.report import Hop
from proconsul.domain.catalog.types import CONNECT_PROXY
from proconsul.domain.diagnosis.causes import calls
from proconsul.domain.mesh.call.arrival import InstanceRows
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.domain.mesh.discovery_chain.types import DiscoveryTarget


def protocol_hops(
    facts: Facts, target: DiscoveryTarget, proxies: InstanceRows, sent: str
) -> Iterator[Hop]:
    """Yields a hop if only one end is limited to HTTP.

    `proxies` are the target's healthy ones, and `sent` is the protocol of the caller's sidecar, or "".
    """
    name = target.service
    hop = Hop("protocol", target.datacenter)
    sidecars = (row.service for row in proxies if row.service.kind == CONNECT_PROXY)
    served = {served_protocol(sidecar, "") for sidecar in sidecars}
    if facts.call.dial:
        central = facts.protocol(name, target.datacenter)
        served = {served_protocol(row.service, central) for row in proxies}
    http = ", ".join(sorted(served.intersection(HTTP_PROTOCOLS)))
    only_http = f"{name} is served as {http}, so other protocols such as SSH fail."
    if http and facts.call.dial:
        yield hop.depends(calls.HTTP_ONLY.found(only_http, service=name))
    elif http and sent == "tcp":
        yield hop.works(only_http)
    elif "tcp" in served and sent in HTTP_PROTOCOLS:
        reason = (
            f"{name} is served as tcp, but the sidecar of {facts.call.source} calls it with {sent},"
            " so other protocols such as SSH fail."
        )
        yield hop.depends(calls.PROTOCOLS_DIFFER.found(reason, service=name))
