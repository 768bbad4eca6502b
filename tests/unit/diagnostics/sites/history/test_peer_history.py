"""Followers report the streams of the leader, and the history has the findings and bundles of peers."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from uuid import uuid4

import pytest

from proconsul.app.server import Server
from proconsul.diagnostics.sites import endpoints, own_site, watch
from proconsul.diagnostics.sites.history import keeper
from proconsul.domain.acl.authorizer import EVERYTHING
from proconsul.domain.acl.types import ACLLink, ACLPolicy, ACLToken
from proconsul.domain.diagnosis.history import HistoryEntry, HistoryRequest
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.log.messages import MessageType
from proconsul.domain.peering import types as p
from proconsul.peering.tracker import PeerError, StreamFault, StreamRecord
from proconsul.rpc import methods
from proconsul.telemetry.metrics import Metrics
from tests.support.promotion_support import MASTER, federation
from tests.support.server_support import running, server_config
from tests.support.waiting import until


@pytest.fixture(autouse=True)
def _short_intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(endpoints, "START_S", 0.0)
    monkeypatch.setattr(keeper, "LOOK_S", 0.05)
    monkeypatch.setattr(watch, "PAUSE_S", 0.05)
    monkeypatch.setattr(own_site, "LOOK_S", 0.05)
    monkeypatch.setattr(own_site, "INSPECTION_S", 0.05)
    monkeypatch.setattr(own_site, "MACHINES_PER_S_MAX", 100.0)


async def invite(leader: Server) -> StreamRecord:
    """Creates the peering `acme` with a token, and returns its stream for the test to change."""
    row = p.Peering(str(uuid4()), "acme")
    secrets = p.SecretsRequest(row.id, generate=p.Secret(str(uuid4())))
    await leader.context.apply(MessageType.PEERING_WRITE, p.PeeringWriteRequest(row, secrets))
    return leader.peering.tracker.record(row.id)


async def of_peers(server: Server, token: str = MASTER) -> list[HistoryEntry]:
    report = await server.call(methods.FEDERATION_FINDING_HISTORY, HistoryRequest(token=token))
    return [entry for entry in report.sites[0].entries if entry.kind == "peer"]


async def has_recorded(server: Server, cause: str, count: int = 1) -> None:
    async with asyncio.timeout(30):
        while sum(entry.cause == cause for entry in await of_peers(server)) < count:  # noqa: ASYNC110 - it polls
            await asyncio.sleep(0.02)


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
        await has_recorded(follower, "token-unused")
        stream.connect()
        stream.fail(PeerError(StreamFault.CLOSED, "<what the peer says>"))
        stream.refuse_attempt(PeerError(StreamFault.SECRET_REFUSED, "<what a stranger says>"))
        await has_recorded(follower, "secret-refused")
        await until(lambda: follower.store.peerings.all().value)
        assert (report := await follower.peering.reporter.report("", EVERYTHING)).peers
        assert report == await leader.peering.reporter.report("", EVERYTHING)

        peering_id = leader.store.peerings.all().value[0].id
        await leader.context.apply(MessageType.PEERING_TERMINATE, p.TerminateRequest(peering_id))
        await has_recorded(follower, "terminated")


async def test_without_the_leader_a_follower_does_not_call_a_stream_connected(
    tmp_path: Path,
) -> None:
    async with two_servers(tmp_path) as (leader, follower):
        (await invite(leader)).connect()
        await until(lambda: follower.store.peerings.all().value)
        await leader.aclose()
        [row] = (await follower.peering.reporter.report("", EVERYTHING)).peers
        assert (row.health, row.problems[0].cause) == ("unknown", "not-checked")


async def test_a_new_trust_bundle_is_recorded(tmp_path: Path) -> None:
    async with federation(tmp_path, 1) as datacenters:
        server = datacenters.servers["dc1"]
        await invite(server)
        for count in (1, 2):
            await new_bundle(server, f"<root {count}>")
            await has_recorded(server, "trust-bundle", count)


async def test_peers_are_hidden_from_a_token_without_peering_read(tmp_path: Path) -> None:
    async with federation(tmp_path, 1) as datacenters:
        server = datacenters.servers["dc1"]
        await invite(server)
        await has_recorded(server, "token-unused")
        policy = ACLPolicy(name="blind", rules='operator = "read"\npeering = "deny"')
        stored = await datacenters.rpc("dc1", methods.ACL_POLICY_SET, policy=policy)
        token = ACLToken(policies=[ACLLink(stored.id)])
        secret = (await datacenters.rpc("dc1", methods.ACL_TOKEN_SET, acl_token=token)).secret_id
        assert "acme" in str(await of_peers(server))
        assert "acme" not in str(await of_peers(server, secret))
        with pytest.raises(PermissionDeniedError, match='peering = "read"'):
            await datacenters.rpc("dc1", methods.INTERNAL_PEERING_STATUS, token=secret)
