"""In real Envoys, every consumer of a branch's or a peer's certificate gets one identity.

See docs/design/branches.md.
"""

import asyncio
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import pytest

from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.access_logs import AccessLogs
from proconsul.domain.mesh.ca.types import IssuedCert
from proconsul.domain.mesh.config_entries.messages import ConfigEntryResponse, ServiceConfigResponse
from proconsul.mesh.envoy.names import caller_hints
from proconsul.rpc import methods
from tests.interop.extension_support import Callees
from tests.interop.peer_callers_support import Authority, Exporter, entry, sni
from tests.interop.test_envoy_branch_callers import (
    API,
    DB,
    TILLS,
    centre_in,
    uri_of,
    use_terminating_gateway,
)
from tests.support.extension_entries import authz, lua
from tests.support.forged_names import CertificateNames, forged_names, honest_names
from tests.support.waiting import eventually

pytestmark = [pytest.mark.peer, pytest.mark.ci]
PAYMENTS = uri_of("dc1", "payments")
TILL = uri_of("shop1", "till")
HINTS = caller_hints("till", "shop1")
SHOW_NAMES = lua("""
    local names = call:streamInfo():downstreamSslConnection():uriSanPeerCertificate()
    call:headers():add("x-names", table.concat(names, " "))
""")


def issue(authority: Authority, names: CertificateNames) -> IssuedCert:
    return authority.issue(*names.uris, dns=names.dns, subject=names.subject)


async def echoed(
    cluster: Exporter, leaf: IssuedCert, name: str, to: str, hints: Sequence[str]
) -> bool:
    """Returns True if a request has reached the TCP or the HTTP application, which both repeat it."""
    with suppress(OSError, asyncio.IncompleteReadError):
        client = await cluster.connect(leaf, name, to, hints)
        try:
            client.writer.write(b"GET /echo HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
            return bool(await client.reader.readuntil(b"/echo"))
        finally:
            await client.close()
    return False


@pytest.mark.parametrize(
    "variant",
    [
        "sidecars",
        pytest.param("terminating gateway", marks=pytest.mark.nightly),
        pytest.param("sanitized header", marks=pytest.mark.nightly),
    ],
)
async def test_a_second_identity_reaches_no_authorizer_script_or_application(
    tmp_path: Path, variant: str
) -> None:
    is_gateway = variant == "terminating gateway"

    def prepare(cluster: Exporter) -> None:
        if is_gateway:
            use_terminating_gateway(cluster)
            return
        target = {"URI": f"127.0.0.1:{callees.grpc_port}", "Timeout": "20s"}
        first = authz("Grpc", target, InsertOptions={"Location": "First"})
        for name, protocol, rows in (("db", "tcp", [first]), ("api", "http", [first, SHOW_NAMES])):
            defaults = ServiceConfigResponse(
                proxy_config={"protocol": protocol},
                envoy_extensions=[
                    c.EnvoyExtension(row["Name"], True, row["Arguments"]) for row in rows
                ],
            )
            cluster.servers.set(f"{methods.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG} {name}", defaults)
        if variant == "sanitized header":
            mesh = entry("mesh", "mesh", HTTP={"SanitizeXForwardedClientCert": True})
            cluster.servers.set(f"{methods.CONFIG_ENTRY_GET} mesh", ConfigEntryResponse(entry=mesh))

    proxies = ["terminating"] if is_gateway else ["db", "api", "gateway"]
    with ExitStack() as stack:
        callees = Callees(stack)
        async with centre_in(tmp_path, proxies, prepare=prepare, default_allows=True) as centre:
            cluster = centre.cluster
            centre.intend(TILLS)
            shop = centre.branches["shop1"], TILL
            peer = cluster.evil, cluster.evil.id("till")
            routes = [
                (shop, (DB, "db", HINTS)),
                (shop, (API, "api", HINTS[1:])),
                (peer, (sni("db", "evil"), "db", ())),
            ]
            if not is_gateway:  # It gets a peer's HTTP calls only with our gateway's certificate.
                routes += [(peer, (sni("api", "evil"), to, ())) for to in ("api", "gateway")]
            for (authority, own), route in routes:
                for names in honest_names(own):
                    await eventually(partial(echoed, cluster, issue(authority, names), *route))
                if not is_gateway and "gateway" not in route:
                    assert callees.checks[-1].source.principal == own
                callees.checks.clear()
                for names in forged_names(own, PAYMENTS):
                    is_echoed = await echoed(cluster, issue(authority, names), *route)
                    principals = [check.source.principal for check in callees.checks]
                    assert (is_echoed, principals) == (False, []), (names, route)
            if not is_gateway:
                seen = await centre.request(centre.leaf("shop1", "till"), HINTS)
                assert f"x-names: {TILL}\r\n" in seen


@pytest.mark.nightly
async def test_the_access_log_marks_a_call_with_two_identities_as_denied(
    tmp_path: Path,
) -> None:
    log = tmp_path / "access"
    log.touch()
    text = "%DOWNSTREAM_PEER_URI_SAN% %CONNECTION_TERMINATION_DETAILS%"
    logs = AccessLogs(True, type="file", path=str(log), text_format=text)

    def prepare(cluster: Exporter) -> None:
        cluster.register(cluster.sidecar("db", "tcp", access_logs=logs))

    async def is_logged(line: str) -> bool:
        return line in log.read_text()

    async with centre_in(tmp_path, ["db"], prepare=prepare) as centre:
        cluster = centre.cluster
        centre.intend(TILLS)
        shop = centre.branches["shop1"]
        await eventually(partial(echoed, cluster, shop.issue(TILL), DB, "db", HINTS))
        assert not await echoed(cluster, shop.issue(PAYMENTS, TILL), DB, "db", HINTS)
        await eventually(partial(is_logged, f"{TILL} -"))
        await eventually(partial(is_logged, f"{PAYMENTS},{TILL} rbac_access_denied"))
