"""Whole servers name the cause of a broken peering, and the commands that they print repair it."""

from collections.abc import Iterator
from contextlib import closing
from typing import NamedTuple

import pytest

from tests.interop.agent_support import OURS, Agents
from tests.interop.peer_remedies import heal, problem_of, restore, run, snapshot_of
from tests.interop.peer_stream_support import Side, changes_arrive

pytestmark = pytest.mark.ci


class AcceptorAndDialer(NamedTuple):
    acceptor: Side
    dialer: Side
    before_peering: dict[str, bytes]


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AcceptorAndDialer]:
    """Each test leaves the peering working."""
    with closing(Agents(tmp_path_factory.mktemp("peers"))) as agents:
        acceptor = Side(agents, "east", OURS)
        dialer = Side(agents, "west", OURS)
        snapshots = {side.name: snapshot_of(side) for side in (acceptor, dialer)}
        token = acceptor.token()
        assert "(token-unused)" in run(acceptor.servers[0], "federation", "status", status=1)
        dialer.establish(token)
        changes_arrive(acceptor, dialer, 1)
        yield AcceptorAndDialer(acceptor, dialer, snapshots)
        acceptor.assert_no_crash()
        dialer.assert_no_crash()


def test_a_new_token_repairs_the_old_secret_of_a_restored_server(pair: AcceptorAndDialer) -> None:
    acceptor, dialer, _ = pair
    for restored, reader in ((acceptor, dialer), (dialer, acceptor)):
        snapshot = snapshot_of(restored)
        dialer.establish(acceptor.token())
        changes_arrive(acceptor, dialer, 2 if restored is acceptor else 3)
        restore(restored, snapshot, into_new_server=True)
        problem_of(restored, "secret-refused")
        heal(reader, restored, "secret-refused")


def test_a_new_token_repairs_a_peering_that_a_restore_has_lost(pair: AcceptorAndDialer) -> None:
    acceptor, dialer, snapshots = pair
    restore(acceptor, snapshots[acceptor.name])
    heal(dialer, acceptor, "unknown-at-peer")
    restore(dialer, snapshots[dialer.name])
    heal(acceptor, dialer, "not-dialed")


def test_a_terminated_peering_is_made_anew(pair: AcceptorAndDialer) -> None:
    acceptor, dialer, _ = pair
    dialer.call("DELETE", "peering/peer")
    output = run(acceptor.servers[0], "mesh", "why", "-source-peer", "peer", "web", "api", status=1)
    assert "peering in east (terminated)" in output
    heal(acceptor, dialer, "terminated")
