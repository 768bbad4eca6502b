"""Who may open which protocol on the server port, and whose connections end when the rules change."""

import asyncio
from itertools import product
from types import SimpleNamespace
from typing import Any

import pytest

from proconsul.net.stream import PeerInfo
from proconsul.rpc.dialer import Purpose
from proconsul.rpc.server.admitted_peers import AdmittedPeers
from proconsul.util.refusal import Refusal

STREAM: Any = SimpleNamespace(peer=PeerInfo(("192.0.2.1", 1)))
FOR_BRANCHES = {Purpose.RPC_SINGLE, Purpose.RPC_MULTI, Purpose.MEMBERSHIP}


def set_rules(peers: AdmittedPeers, *, is_refused: bool, branch: str) -> None:
    peers.refuse(lambda _: Refusal("a revoked machine") if is_refused else None, lambda _: branch)


async def test_a_refused_peer_gets_no_protocol_and_a_branch_only_its_own() -> None:
    peers = AdmittedPeers()
    served = asyncio.Event()

    async def handle() -> None:
        served.set()

    for is_refused, branch, purpose in product((False, True), ("", "shop"), Purpose):
        set_rules(peers, is_refused=is_refused, branch=branch)
        served.clear()
        await peers.serve(STREAM, purpose, handle)
        is_allowed = not is_refused and (not branch or purpose in FOR_BRANCHES)
        assert served.is_set() == is_allowed, (is_refused, branch, purpose)


@pytest.mark.parametrize("is_refused", [False, True])
@pytest.mark.parametrize(("before", "after"), list(product(("", "shop"), repeat=2)))
async def test_a_connection_ends_exactly_if_its_peer_is_refused_or_changes_its_role(
    is_refused: bool, before: str, after: str
) -> None:
    peers = AdmittedPeers()
    set_rules(peers, is_refused=False, branch=before)
    hangup = asyncio.Event()
    serving = asyncio.create_task(peers.serve(STREAM, Purpose.RPC_MULTI, hangup.wait))
    # The rules may change again while the connection is closing.
    for _ in range(5):
        await asyncio.sleep(0)
        set_rules(peers, is_refused=is_refused, branch=after)
    assert serving.done() == (is_refused or before != after)
    hangup.set()
    await serving
