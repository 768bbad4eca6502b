"""Followers report and record the streams of the leader, and a flapping peer evicts no other history."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from uuid import uuid4

import pytest

from proconsul.app.server import Server
from proconsul.diagnostics.overview.client import ProbeClient
from proconsul.diagnostics.overview.timeline import collect
from proconsul.domain.acl.authorizer import EVERYTHING
from proconsul.domain.acl.types import ACLLink, ACLPolicy, ACLToken
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.federation import history as h
from proconsul.domain.log.messages import MessageType
from proconsul.domain.peering import types as p
from proconsul.federation.status.history import endpoints, peers, recorder
from proconsul.peering.tracker import PeerError, StreamFault, StreamRecord
from proconsul.rpc import methods
from proconsul.telemetry.metrics import Metrics
from tests.support.promotion_support import MASTER, federation
from tests.support.server_support import running, server_config
from tests.support.waiting import until


@pytest.fixture(autouse=True)
def _short_intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peers, "SAMPLE_S", 0.01)
    monkeypatch.setattr(recorder, "SAMPLE_S", 0.05)
    monkeypatch.setattr(endpoints, "SAMPLE_S", 0.0)


async def invite(leader: Server) -> StreamRecord:
    """Creates the peering `acme` with a token, and returns its stream for the test to change."""
    row = p.Peering(str(uuid4()), "acme")
    secrets = p.SecretsRequest(row.id, generate=p.Secret(str(uuid4())))
    await leader.context.apply(MessageType.PEERING_WRITE, p.PeeringWriteRequest(row, secrets))
    return leader.peering.tracker.record(row.id)


async def events(server: Server, token: str = MASTER) -> list[tuple[str, str, str]]:
    found = await collect(ProbeClient(server.call, token, "dc1"))
    return [(event.kind, event.state, event.detail) for event in found.events]


async def shows_last(server: Server, *event: str) -> None:
    async with asyncio.timeout(30):
        while [row for row in await events(server) if row[0] == event[0]][-1:] != [event]:  # noqa: ASYNC110 - it polls
            await asyncio.sleep(0.01)


async def new_bundle(leader: Server, root: str) -> None:
    request = p.BundleWriteRequest(p.TrustBundle("acme.consul", "acme", root_pems=[root]))
    await leader.context.apply(MessageType.PEERING_TRUST_BUNDLE_WRITE, request)


@asynccontextmanager
async def two_servers(path: Path) -> AsyncIterator[tuple[Server, Server]]:
    leader = Server(server_config("s1", path / "s1", bootstrap=True), Metrics())
    follower = Server(server_config("s2", path / "s2"), Metrics())
    async with running(leader, follower):
        await until(lambda: leader.ready_for_consistent_reads and follower.routes.leader())
        yield leader, follower


async def test_a_follower_shows_the_life_of_a_peering_as_the_leader_sees_it(tmp_path: Path) -> None:
    async with two_servers(tmp_path) as (leader, follower):
        stream = await invite(leader)
        await shows_last(follower, "peer", "pending", "token-unused")
        stream.connect()
        await shows_last(follower, "peer", "works", "")
        stream.fail(PeerError(StreamFault.CLOSED, "<what the peer says>"))
        stream.refuse_attempt(PeerError(StreamFault.SECRET_REFUSED, "<what a stranger says>"))
        await shows_last(follower, "peer", "fails", "secret-refused")
        await until(lambda: follower.store.peerings.all().value)
        assert (report := await follower.peering.reporter.report("", EVERYTHING)).peers
        assert report == await leader.peering.reporter.report("", EVERYTHING)

        peering_id = leader.store.peerings.all().value[0].id
        await leader.context.apply(MessageType.PEERING_TERMINATE, p.TerminateRequest(peering_id))
        await shows_last(follower, "peer", "fails", "terminated")
        await leader.context.apply(MessageType.PEERING_DELETE, p.NameRequest("acme"))
        await shows_last(follower, "peer", "removed", "")


async def test_without_the_leader_a_follower_does_not_call_a_stream_connected(
    tmp_path: Path,
) -> None:
    async with two_servers(tmp_path) as (leader, follower):
        (await invite(leader)).connect()
        await until(lambda: follower.store.peerings.all().value)
        await leader.aclose()
        [row] = (await follower.peering.reporter.report("", EVERYTHING)).peers
        assert (row.health, row.problems[0].cause) == ("unknown", "not-checked")


async def test_a_flapping_peer_evicts_no_other_history(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(h, "EVENTS_MAX", 6)
    async with federation(tmp_path, 1) as datacenters:
        server = datacenters.servers["dc1"]
        await shows_last(server, "leader", "works", "dc1")
        await shows_last(server, "server", "works", "")
        others = await events(server)
        await invite(server)
        for number in range(12):
            await new_bundle(server, f"<root {number}>")
            bundle = server.store.peerings.bundle("acme").value
            assert bundle is not None
            await shows_last(server, "bundle", "works", peers.digest_of(bundle))
        await datacenters.restart("dc1")
        await shows_last(server := datacenters.servers["dc1"], "peer", "pending", "token-unused")
        after = await events(server)
        assert after[: len(others)] == others
        assert 1 < sum(kind == "bundle" for kind, _, _ in after) < 6


async def test_peers_are_hidden_from_a_token_without_peering_read(tmp_path: Path) -> None:
    async with federation(tmp_path, 1) as datacenters:
        server = datacenters.servers["dc1"]
        await invite(server)
        await shows_last(server, "peer", "pending", "token-unused")
        policy = ACLPolicy(name="blind", rules='operator = "read"\npeering = "deny"')
        stored = await datacenters.rpc("dc1", methods.ACL_POLICY_SET, policy=policy)
        token = ACLToken(policies=[ACLLink(stored.id)])
        secret = (await datacenters.rpc("dc1", methods.ACL_TOKEN_SET, acl_token=token)).secret_id
        assert {kind for kind, _, _ in await events(server, secret)} & {"start", "peer"} == {
            "start"
        }
        with pytest.raises(PermissionDeniedError, match='peering = "read"'):
            await datacenters.rpc("dc1", methods.INTERNAL_PEERING_STATUS, token=secret)
