"""A source in a cluster peer never passes for the local service of that name, in any API."""

import asyncio
import json
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from proconsul.client.models import CARootList
from proconsul.domain.acl.authorizer import AllowAll
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.mesh import requests as m
from proconsul.domain.mesh.ca.types import CARoot, IndexedCARoots
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.entries import as_rows
from proconsul.domain.options import DCSpecificRequest
from proconsul.domain.peering.types import Peering, PeeringWriteRequest
from proconsul.mesh.builtin_proxy import inbound
from proconsul.mesh.builtin_proxy.certificates import Certificates
from proconsul.mesh.connect import AgentConnect
from proconsul.reads.agent_cache.types import CA_ROOTS
from proconsul.rpc import methods
from proconsul.telemetry.metrics import Metrics
from tests.support.endpoint_support import authorizer_for
from tests.support.http_requests import make, send_request
from tests.support.server_support import identity
from tests.unit.mesh.intentions.test_intention_entries import Server, entry

WEB = {"Name": "web", "Action": "allow"}


@pytest.fixture
def server() -> Server:
    server = Server()
    server.write(
        entry(WEB | {"Peer": "acme"}, WEB | {"Name": "*", "Peer": "acme"}, WEB | {"Name": "shop"})
    )
    return server


def match(server: Server, side: str, name: str, **fields: Any) -> Any:
    query = m.IntentionQueryMatch(side, [m.IntentionMatchEntry("default", name)])
    return server.handle(methods.INTENTION_MATCH, m.IntentionQueryRequest(match=query, **fields))


def sources(rows: list[ixn.Intention] | None) -> list[str]:
    return [f"{row.source_peer or ''}/{row.source_name}" for row in rows or ()]


def test_only_readers_that_know_peers_get_their_sources(server: Server) -> None:
    """Consul 1.8 sends none of these fields, and would allow its own `web`."""
    every = ["/shop", "acme/web", "acme/*"]
    assert sources(match(server, "destination", "db", with_peers=True).matches[0]) == every
    assert sources(match(server, "destination", "db", exact=None).matches[0]) == every
    assert (
        sources(server.handle(methods.INTENTION_LIST, DCSpecificRequest(legacy=False)).intentions)
        == every
    )
    assert sources(match(server, "destination", "db").matches[0]) == ["/shop"]
    assert sources(server.listed()) == ["/shop"]
    assert sources(as_rows(*server.store.intentions.stored().value)) == ["/shop"]


def test_the_local_service_gains_no_upstream_and_no_permission(server: Server) -> None:
    assert not match(server, "source", "web", with_peers=True).matches[0]
    reader = authorizer_for('service "web" { policy = "write" }')
    assert not server.handle(
        methods.INTENTION_LIST, DCSpecificRequest(legacy=False), reader
    ).intentions


def test_the_local_intention_is_created_and_deleted_beside_that_of_the_peer(server: Server) -> None:
    def between(peer: str) -> Any:
        names = m.IntentionQueryExact(source_name="web", destination_name="db", source_peer=peer)
        return server.handle(methods.INTENTION_GET, m.IntentionQueryRequest(exact=names)).intentions

    created = server.allow()
    assert sources(between("") + between("acme")) == ["/web", "acme/web"]
    server.delete(created)
    assert sources(between("acme")) == ["acme/web"]


@pytest.mark.parametrize(("domain", "is_ours"), [("new", True), ("old", True), ("acme", False)])
async def test_the_built_in_proxy_accepts_only_our_trust_domains(
    monkeypatch: pytest.MonkeyPatch, domain: str, is_ours: bool
) -> None:
    certificates = Certificates()
    forward = AsyncMock()
    roots = [{"RootCert": "", "ExternalTrustDomain": "old"}]
    await certificates.take_roots(
        CARootList.from_raw({"TrustDomain": "new.consul", "Roots": roots})
    )
    peer = SimpleNamespace(uris=[f"spiffe://{domain}.consul/ns/default/dc/dc1/svc/web"])
    monkeypatch.setattr(
        inbound, "server_handshake", AsyncMock(return_value=SimpleNamespace(peer=peer))
    )
    monkeypatch.setattr(inbound.InboundListener, "_forward", forward)
    listener = inbound.InboundListener("db", Mock(), certificates, Metrics())
    await listener.serve(Mock(handshake_timeout_s=1), MagicMock())
    assert forward.called == is_ours


async def test_http_reads_the_intention_of_a_peer_by_its_prefix_but_writes_none(
    server: Server,
) -> None:
    api, agent = make()
    agent.responses[methods.INTENTION_MATCH] = match(server, "destination", "db", with_peers=True)
    path = "/v1/connect/intentions/exact?destination=db&source="
    assert (
        json.loads((await send_request(api, "GET", f"{path}peer:acme/web")).body)["SourcePeer"]
        == "acme"
    )
    assert (await send_request(api, "GET", f"{path}web")).status == 404
    assert (await send_request(api, "DELETE", f"{path}peer:acme/web")).status == 400


@pytest.mark.parametrize(("domain", "is_ours"), [("new", True), ("OLD", True), ("acme", False)])
async def test_with_a_peering_a_native_service_accepts_only_our_trust_domains(
    server: Server, domain: str, is_ours: bool
) -> None:
    peering = PeeringWriteRequest(Peering("00000000-0000-0000-0000-000000000001", "acme"))
    server.fsm.apply(server.index + 1, encode_command(MessageType.PEERING_WRITE, peering))
    roots = IndexedCARoots(trust_domain="new.consul", roots=[CARoot(external_trust_domain="old")])

    async def cached(kind: Any, request: Any) -> Any:
        if kind is CA_ROOTS:
            return roots, None
        return await asyncio.to_thread(server.handle, methods.INTENTION_MATCH, request), None

    cache: Any = SimpleNamespace(get=cached)
    connect = AgentConnect(identity("n"), cache, Mock(), AsyncMock(return_value=AllowAll()), Mock())
    uri = f"spiffe://{domain}.consul/ns/default/dc/dc1/svc/shop"
    assert (await connect.authorize("db", uri, ""))[0] == is_ours
