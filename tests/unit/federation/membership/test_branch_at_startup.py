"""Which calls wait until a server that has started has a current membership record."""

from __future__ import annotations

import asyncio

import pytest

from proconsul.domain.errors import NoLeaderError, PermissionDeniedError
from proconsul.domain.federation.membership import Row
from proconsul.domain.federation.membership_rows import UNLISTED_KEYS
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.server_names import agent_uri
from proconsul.federation.membership.startup import StartupGate
from proconsul.net.stream import PeerInfo
from tests.support.listed_machines import leader_with
from tests.support.trust_values import REMOVED, machine, revocation

pytestmark = pytest.mark.virtual_time

REMOTE = machine("s3")


def _server_of(datacenter: str) -> PeerInfo:
    return PeerInfo(
        ("10.0.0.3", 1),
        key_id=REMOTE.key_id,
        dns_names=(f"server.{datacenter}.consul",),
        uris=(agent_uri(datacenter, "s3", is_server=True),),
    )


async def test_only_remote_calls_for_the_leader_wait_and_no_secondary_ends_that() -> None:
    exchanged = {"dc3"}
    gate = StartupGate(await leader_with(UNLISTED_KEYS, REMOTE), bool, exchanged)
    assert gate.hold("KVS.Apply", _server_of("dc1")) is None
    assert gate.hold("Status.Ping", _server_of("dc3")) is None
    for name in ("KVS.Apply", "KVS.Get", "Internal.KeyringOperation", ""):
        with pytest.raises(NoLeaderError):
            await gate.hold(name, _server_of("dc3"))
    exchanged.add("dc1")
    await gate.hold("KVS.Apply", _server_of("dc3"))
    assert gate.hold("KVS.Apply", _server_of("dc3")) is None


@pytest.mark.parametrize("news", [REMOVED, revocation(REMOTE), Roles().with_branch("dc3")])
async def test_a_held_snapshot_is_refused_by_the_rows_that_arrive_meanwhile(news: Row) -> None:
    server = await leader_with(UNLISTED_KEYS, REMOTE)
    caught_up = asyncio.Event()
    held = asyncio.ensure_future(
        StartupGate(server, caught_up.is_set, ()).hold("", _server_of("dc3"))
    )
    await asyncio.sleep(1)
    await server.membership.commit(news)
    caught_up.set()
    with pytest.raises(PermissionDeniedError):
        await held
