"""Which calls wait until a server that has started has a current membership record."""

import asyncio
from collections.abc import Callable, Collection
from typing import Any
from unittest import mock

import pytest

from proconsul.domain.errors import NoLeaderError, PermissionDeniedError
from proconsul.domain.federation.membership import Row
from proconsul.domain.federation.membership_rows import UNLISTED_KEYS
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.server_names import agent_uri
from proconsul.federation.membership.condition import ConditionObserver
from proconsul.net.stream import PeerInfo
from proconsul.rpc.gate import CallGate
from proconsul.rpc.methods.streams import STREAM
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


def _gate(server: Any, has_caught_up: Callable[[], bool], exchanged: Collection[str]) -> CallGate:
    observer = ConditionObserver(server, mock.Mock(is_leader=False), has_caught_up, exchanged, set)
    return CallGate(observer, server, 7.0)


async def test_only_remote_calls_for_the_leader_wait_and_no_secondary_ends_that() -> None:
    exchanged = {"dc3"}
    gate = _gate(await leader_with(UNLISTED_KEYS, REMOTE), bool, exchanged)
    await gate.identify("KVS.Apply", _server_of("dc1"))
    await gate.identify("Status.Ping", _server_of("dc3"))
    for name in ("KVS.Apply", "KVS.Get", "Internal.KeyringOperation", STREAM.name):
        with pytest.raises(NoLeaderError):
            await gate.identify(name, _server_of("dc3"))
    assert gate.is_starting
    exchanged.add("dc1")
    await gate.identify("KVS.Apply", _server_of("dc3"))
    assert not gate.is_starting


@pytest.mark.parametrize("news", [REMOVED, revocation(REMOTE), Roles().with_branch("dc3")])
async def test_a_held_snapshot_is_refused_by_the_rows_that_arrive_meanwhile(news: Row) -> None:
    server = await leader_with(UNLISTED_KEYS, REMOTE)
    caught_up = asyncio.Event()
    gate = _gate(server, caught_up.is_set, ())
    peer = _server_of("dc3")

    async def open_stream() -> None:
        await gate.identify(STREAM.name, peer)
        gate.receive(STREAM, peer, server.membership.branch_of(peer))

    held = asyncio.ensure_future(open_stream())
    await asyncio.sleep(1)
    await server.membership.commit(news)
    caught_up.set()
    with pytest.raises(PermissionDeniedError):
        await held
