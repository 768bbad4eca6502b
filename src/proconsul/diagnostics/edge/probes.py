"""Measures what the servers cannot know about a URL: its listener's port, its certificate, and DNS.

No HTTP request is sent. Only registered addresses are dialled, and never those of the URL's host.
"""

import asyncio
import ssl
from copy import replace

from proconsul.diagnostics.calls.handshake import HANDSHAKE_S
from proconsul.diagnostics.calls.measured import DIALS_MAX
from proconsul.diagnostics.calls.report import Hop, mixed
from proconsul.domain.diagnosis.causes import edge as causes
from proconsul.domain.diagnosis.edge_summary import UrlRequest
from proconsul.domain.mesh.call.arrival import InstanceRows
from proconsul.net import trust
from proconsul.net.outbound import addresses_of, converse
from proconsul.pki.certificates import CertificateError
from proconsul.pki.public_certificates import describe_certificate
from proconsul.runtime.scope import run_concurrently
from proconsul.util.address import host_port
from proconsul.util.clock import rfc3339
from proconsul.util.listing import some_names

DNS_TIMEOUT_S = 1.5


async def probe_listener(
    hop: Hop, instances: InstanceRows, request: UrlRequest, now_s: float
) -> Hop:
    """Connects to the first few instances, and checks the host and the period of their certificates."""
    hosts = [row.best_address(wan=False)[0] for row in instances[:DIALS_MAX]]
    hops = await run_concurrently("listener", [_probe(hop, host, request, now_s) for host in hosts])
    first = next((each for each in hops if each.cause), hops[0])
    return replace(first, verdict=mixed(each.verdict for each in hops))


async def _probe(hop: Hop, host: str, request: UrlRequest, now_s: float) -> Hop:
    address = host_port((host, request.port))
    # The agent cannot know which CAs the clients trust.
    context = trust.client_context(verify=False) if request.scheme == "https" else None
    try:
        async with asyncio.timeout(HANDSHAKE_S):
            pem = await converse(host, request.port, context, request.host, _peer_certificate)
        if context is None:
            return hop.works(f"{address} accepts connections.")
        shown = describe_certificate(pem)
    except (OSError, ValueError, CertificateError) as error:
        reason = f"The connection to {address} fails: {str(error) or type(error).__name__}"
        return hop.unknown(causes.NOT_CONNECTED.found(reason))
    names = some_names(shown.hosts) or "no host"
    reason = (
        f"{address} shows a certificate for {names}, which ends at {rfc3339(shown.valid_until)}."
    )
    if shown.validity.fault(now_s) or not shown.covers(request.host):
        return hop.fails(causes.WRONG_CERTIFICATE.found(reason))
    return hop.works(reason)


async def _peer_certificate(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> str:  # noqa: ASYNC124 - `converse` awaits it
    session = writer.get_extra_info("ssl_object")
    return ssl.DER_cert_to_PEM_cert(session.getpeercert(binary_form=True)) if session else ""


async def probe_dns(hop: Hop, instances: InstanceRows, host: str) -> Hop:
    """Compares the host's addresses at this agent with the LAN and WAN addresses of the instances."""
    try:
        async with asyncio.timeout(DNS_TIMEOUT_S):
            found = sorted(set(await addresses_of(host, "diagnosis")))
    except (OSError, ValueError) as error:
        reason = f"{host} does not resolve at this agent: {str(error) or 'timeout'}"
        return hop.unknown(causes.DNS_DIFFERS.found(reason))
    known = {row.best_address(wan=wan)[0] for row in instances for wan in (False, True)}
    reason = f"{host} resolves to {some_names(found)}, and the gateways have {some_names(sorted(known))}."
    return (
        hop.works(reason)
        if known.issuperset(found)
        else hop.unknown(causes.DNS_DIFFERS.found(reason))
    )
