"""Constrained trust anchors and cutoffs in a real Envoy (docs/design/envoy.md)."""

import asyncio
import socket
import ssl
from contextlib import suppress
from copy import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from proconsul.dev.waiting import equals
from proconsul.domain.federation.ended_grants import RECENT_MARKERS_MAX
from proconsul.domain.mesh.ca.anchors import (
    AnchorSet,
    Cutoffs,
    MeshAnchors,
    TrustAnchor,
    grant_marker,
    machine_marker,
)
from proconsul.domain.mesh.ca.types import IssuedCert
from proconsul.mesh.envoy.names import service_sni, source_hint
from proconsul.mesh.proxycfg import mesh_gateway
from proconsul.pki.ca import BACKDATE
from proconsul.rpc import methods
from tests.interop.envoy_support import Client
from tests.interop.peer_callers_support import DOMAIN, HOST, Exporter, allow, exporting
from tests.support.mesh_signers import DAY, Signer
from tests.support.waiting import eventually

pytestmark = [pytest.mark.peer, pytest.mark.ci]
DB = service_sni("db", "dc1", DOMAIN)
STOLEN = machine_marker("dc1.0", "stolen")
HONEST = machine_marker("dc1.0", "honest")
WITHDRAWN = tuple(grant_marker(HONEST, "cron", number) for number in range(RECENT_MARKERS_MAX))


def trust(cluster: Exporter, federation: AnchorSet, **counts: Any) -> None:
    anchors = MeshAnchors(trust_domain=DOMAIN, federation=federation, cutoffs=Cutoffs(**counts))
    cluster.servers.set(methods.CONNECT_CA_ANCHORS, anchors)
    cluster.intend(allow("payments"), allow("web"))


def plain(*roots: Signer) -> tuple[TrustAnchor, ...]:
    return tuple(TrustAnchor(root.pem) for root in roots)


class ResumingCaller:
    """Offers its previous TLS session, in which no certificate is shown."""

    def __init__(self, leaf: IssuedCert, port: int, folder: Path, version: ssl.TLSVersion) -> None:
        (folder / "resuming.pem").write_text(leaf.cert_pem + leaf.private_key_pem)
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._context.check_hostname = False
        self._context.verify_mode = ssl.CERT_NONE
        self._context.maximum_version = version
        self._context.load_cert_chain(folder / "resuming.pem")
        self._port = port
        self._session: ssl.SSLSession | None = None

    def call(self) -> str:
        with (
            suppress(OSError),
            socket.create_connection((HOST, self._port), 30) as connection,
            self._context.wrap_socket(connection, session=self._session) as secured,
        ):
            if secured.recv(16):
                self._session = secured.session
                return "resumed" if secured.session_reused else "new"
        return "refused"


def resuming_callers(leaf: IssuedCert, cluster: Exporter, folder: Path) -> list[ResumingCaller]:
    versions = (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3)
    return [ResumingCaller(leaf, cluster.ports["db"], folder, version) for version in versions]


async def outcomes(callers: list[ResumingCaller]) -> set[str]:
    return {await asyncio.to_thread(caller.call) for caller in callers}


async def test_the_handshake_refuses_exactly_the_excluded_chains(tmp_path: Path) -> None:
    root = Signer.root("rsa", 2048)
    exposed = Signer.root()
    earlier = Signer.root()
    following = root.cross_signed(Signer.root())
    removed = root.intermediate("dc_2.0")
    remaining = exposed.intermediate("dc3.0")
    kept = {
        "the primary": root.leaf("payments", HONEST),
        "a leaf of Consul": root.intermediate().leaf("payments"),
        "the next incarnation": root.intermediate("dc_2.1").leaf("payments"),
        "a longer name": root.intermediate("dc_2.01").leaf("payments"),
        "a cross-signed root": following.intermediate("dc3.0").leaf("payments"),
        "a member under the exposed root": remaining.leaf("payments"),
        "a leaf of the earlier root": earlier.leaf("payments"),
    }
    ended = {
        "the removed datacenter": removed.leaf("payments"),
        "under a cross-signed root": following.intermediate("dc_2.0").leaf("payments"),
        "a leaf that it has requested": root.leaf("payments", machine_marker("dc_2.0", "any")),
        "the revoked machine": root.leaf("payments", HONEST, STOLEN),
        "that machine under a member": remaining.leaf("payments", STOLEN),
        "the exposed root": exposed.leaf("payments"),
        "a member's name under it": exposed.intermediate("dc3.0").leaf("payments"),
        "an unnamed intermediate": earlier.intermediate().leaf("payments"),
    }
    before = AnchorSet(plain(root, exposed, earlier))
    anchors = (*plain(root), TrustAnchor(remaining.pem, True), TrustAnchor(earlier.pem, True))
    async with exporting(
        tmp_path, prepare=lambda new: trust(new, before), proxies=["db"]
    ) as cluster:

        async def admitted() -> set[str]:
            leaves = (kept | ended).items()
            return {name for name, leaf in leaves if await cluster.hears(leaf, DB, "db")}

        await eventually(admitted, accept=equals({*kept, *ended}))
        callers = resuming_callers(removed.leaf("payments"), cluster, tmp_path)
        assert await outcomes(callers * 2) == {"new"}
        trust(cluster, AnchorSet(anchors, ("dc_2.0",), (*WITHDRAWN, STOLEN)))
        await eventually(admitted, accept=equals({*kept}))
        assert await outcomes(callers) == {"refused"}


@pytest.mark.nightly
async def test_no_session_outlasts_the_callers_certificate_or_its_root(tmp_path: Path) -> None:
    root = Signer.root()
    anchors = AnchorSet(plain(root))
    async with exporting(
        tmp_path, prepare=lambda new: trust(new, anchors), proxies=["db"]
    ) as cluster:
        await eventually(lambda: cluster.hears(root.leaf("web"), DB, "db"))
        long_ago = replace(root, now=datetime.now(UTC) - DAY + BACKDATE + timedelta(seconds=4))
        expiring = resuming_callers(long_ago.leaf("web"), cluster, tmp_path)
        lasting = resuming_callers(root.leaf("web"), cluster, tmp_path)
        assert await outcomes(expiring + lasting) == {"new"}
        await eventually(lambda: outcomes(expiring), accept=equals({"refused"}))
        assert await outcomes(lasting) == {"new"}
        trust(cluster, AnchorSet(plain(Signer.root())))
        await eventually(lambda: outcomes(lasting), accept=equals({"refused"}))


async def is_open(client: Client) -> bool:
    with suppress(OSError):
        return bool(await client.request("ping"))
    return False


async def test_a_cutoff_closes_only_the_connections_that_may_be_the_culprits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mesh_gateway, "CUTOFF_DELAY_S", 0.01)
    root = Signer.root()
    anchors = AnchorSet(plain(root))
    async with exporting(
        tmp_path, prepare=lambda new: trust(new, anchors), proxies=["gateway", "db"]
    ) as cluster:
        await eventually(lambda: cluster.hears(root.leaf("web"), DB))
        clients = {
            (service, via): await cluster.connect(
                root.leaf(service), DB, via, [source_hint(service)]
            )
            for service, via in (("web", "db"), ("web", "gateway"), ("payments", "db"))
        }
        clients["payments", "no hint"] = await cluster.connect(root.leaf("payments"), DB, "db")

        async def still_open() -> set[tuple[str, str]]:
            return {key for key, client in clients.items() if await is_open(client)}

        assert await still_open() == set(clients)
        trust(cluster, anchors, services={"payments": 1})
        await eventually(still_open, accept=equals({("web", "db"), ("web", "gateway")}))
        trust(cluster, anchors, services={"payments": 1}, datacenters=1, at_gateways=True)
        await eventually(still_open, accept=equals({("web", "db")}))
        assert await cluster.hears(root.leaf("payments"), DB)
        for client in clients.values():
            await client.close()
