"""The overview of servers says what to do next."""

import asyncio
from copy import replace

import pytest

from proconsul.diagnostics.overview.servers import ServerOverviews
from proconsul.domain.diagnosis.causes.routes import SERVER_UNREACHABLE
from proconsul.domain.diagnosis.findings import sentence
from proconsul.domain.errors import NoLeaderError
from proconsul.rpc import methods
from tests.support.probe_report_support import PEERS, Servers, wall

pytestmark = pytest.mark.virtual_time


async def advice(servers: Servers) -> tuple[str, list[str]]:
    overview = await ServerOverviews(servers.client).get("dc1")
    return overview.state, [f"{item.cause} {item.node}".strip() for item in overview.advice]


@pytest.mark.virtual_time
async def test_three_healthy_servers_need_no_advice() -> None:
    assert await advice(Servers("dc1")) == ("works", [])


@pytest.mark.virtual_time
async def test_a_dead_server_is_named() -> None:
    servers = Servers("dc1")
    servers.errors["s3"] = ConnectionRefusedError("refused")
    assert await advice(servers) == (
        "degraded",
        ["server-unreachable s3", "no-tolerance", "still-in-raft s3"],
    )
    silent, _, member = (await ServerOverviews(servers.client).get("dc1")).advice
    assert silent.advice == sentence(SERVER_UNREACHABLE.found(node="s3").advice)
    assert "`proconsul force-leave s3`" in member.remedy


@pytest.mark.virtual_time
async def test_a_server_that_has_never_seen_a_leader_still_names_its_peers() -> None:
    servers = Servers("dc1")
    servers.peers = [replace(peer, leader=False) for peer in PEERS]
    for failing in (
        methods.OPERATOR_RAFT_GET_CONFIGURATION,
        methods.OPERATOR_SERVER_HEALTH,
        "s2",
        "s3",
    ):
        servers.errors[failing] = NoLeaderError()
    assert await advice(servers) == (
        "fails",
        ["server-unreachable s2", "server-unreachable s3", "no-leader"],
    )


@pytest.mark.parametrize(("free_mib", "state"), [(900, "degraded"), (100, "fails")])
@pytest.mark.virtual_time
async def test_a_filling_disk_comes_before_notes(free_mib: int, state: str) -> None:
    servers = Servers("dc1")
    servers.peers = PEERS[:1]
    servers.free_bytes = free_mib << 20
    assert await advice(servers) == (state, ["disk-low s1", "few-servers"])


async def test_an_unreachable_datacenter_keeps_its_servers_with_their_age() -> None:
    servers = Servers("dc1")
    overviews = ServerOverviews(servers.client, wall)
    await overviews.get("dc1")
    servers.errors["dc1"] = ConnectionRefusedError("refused")
    await asyncio.sleep(30.5)
    last = await overviews.get("dc1")
    assert (last.view, last.age_seconds) == ("unreachable", 30)
    assert [server.state for server in last.servers] == ["unknown"] * 3


@pytest.mark.parametrize(
    ("datacenter", "command"), [("dc1", "members"), ("dc2", "mesh why dc:dc1 dc:dc2")]
)
async def test_the_remedy_for_a_silent_datacenter_is_a_whole_command(
    datacenter: str, command: str
) -> None:
    servers = Servers("dc1", "dc2")
    servers.silent.add(datacenter)
    overview = await ServerOverviews(servers.client).get(datacenter)
    assert [f"`proconsul {command}`" in item.remedy for item in overview.advice] == [True]
