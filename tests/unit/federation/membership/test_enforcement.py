"""How a server puts the membership record into force, and whom it admits to the exchange."""

import asyncio
from contextlib import nullcontext
from copy import replace
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from proconsul.domain.errors import DomainError
from proconsul.domain.federation.membership import Membership, Row
from proconsul.domain.federation.membership_rows import Datacenter
from proconsul.domain.federation.promotion import RolesResponse
from proconsul.domain.federation.roles import Roles
from proconsul.federation.membership import branch_border
from proconsul.federation.membership.enforcement import admit_by, keep_out
from proconsul.federation.membership.gate import ExchangeGate
from proconsul.federation.membership.protocol import Hello
from proconsul.net.stream import PeerInfo
from proconsul.pki.agent_listings import sign_listing
from proconsul.runtime.scope import TaskScope
from proconsul.wire.memberlist_crypto import Keyring
from tests.support.listed_machines import leader_with
from tests.support.trust_values import (
    PRIMARY_SIGNER,
    REMOVED,
    SECONDARY_SIGNER,
    TRUST,
    machine,
    record,
    revocation,
)

pytestmark = pytest.mark.virtual_time

OWN = machine("s1", "dc1")
OTHER = machine("s3")
PEER = PeerInfo(
    ("10.0.0.3", 8300),
    ("server.dc3.consul", "s3.server.dc3.consul"),
    uris=("proconsul://agent/dc3/server/s3",),
    key_id=OTHER.key_id,
)
HELLO = Hello("dc3", "s3", RolesResponse("dc1", Roles()), (), "")


@pytest.mark.parametrize(
    ("skipped", "known", "trusts_retired_roots"),
    [
        ("dc3", [OWN], True),
        ("dc3/web", [OWN], False),
        ("dc3", [OWN, REMOVED], False),
        ("dc3", [], False),
    ],
)
async def test_retired_roots_count_only_for_a_skipped_member_and_only_with_listed_keys(
    skipped: str, known: list[Row], trusts_retired_roots: bool
) -> None:
    tls = mock.Mock()
    after = replace(record(*known), trust=replace(TRUST, skipped=(skipped,)))
    admit_by(await leader_with(), mock.Mock(), tls, Membership(), after)
    tls.trust_also.assert_called_once_with(after.known_roots() if trusts_retired_roots else ())


async def test_without_tls_or_the_managed_ca_only_the_port_enforces_the_record() -> None:
    port = mock.Mock()
    tls = mock.Mock()
    admit_by(await leader_with(), port, None, Membership(), record())
    admit_by(await leader_with(agent_ca_enabled=False), port, tls, Membership(), record())
    assert (port.refuse.call_count, tls.mock_calls) == (2, [])


async def enforce(change: Row, *, has_wan: bool = True, federation: Any = None) -> Any:
    """Runs `keep_out` across one change, and returns the network with the calls for that change."""
    leader = await leader_with(OWN, OTHER)
    network = mock.Mock(gossip=mock.AsyncMock())
    if not has_wan:
        network.gossip.wan = None
    async with TaskScope("enforcement") as scope:
        task = scope.spawn("keep-out", keep_out(leader, network, federation))
        await asyncio.sleep(1)
        network.reset_mock()
        await leader.membership.commit(change)
        await asyncio.sleep(1)
        assert not task.done()
    return network


@pytest.mark.parametrize(
    ("change", "checks_wan"),
    [(revocation(OTHER), True), (machine("s4"), True), (Datacenter("dc3"), False)],
)
async def test_the_wan_pool_is_checked_after_a_revocation_or_an_enrolment(
    change: Row, checks_wan: bool
) -> None:
    assert (await enforce(change)).gossip.wan.exclude.await_count == checks_wan


async def test_a_removed_datacenter_is_dropped_from_the_transport_if_there_is_one(
    caplog: pytest.LogCaptureFixture,
) -> None:
    retired: list[str] = []
    transport = SimpleNamespace(retire=retired.append)
    with caplog.at_level("INFO", "proconsul.federation"):
        await enforce(REMOVED, federation=SimpleNamespace(transport=transport))
    assert retired == ["dc3"]
    assert "removed from the federation: ['dc3']" in caplog.text
    await enforce(REMOVED, federation=SimpleNamespace(transport=None))
    await enforce(REMOVED, has_wan=False)


async def test_a_removed_datacenter_keeps_its_own_servers_in_its_wan_pool() -> None:
    (is_out,) = (await enforce(Roles(removals={"dc1": 1}))).gossip.wan.exclude.await_args.args
    assert not is_out("s1.dc1")


async def gate_with(*known: Row, keyring: Keyring | None = None) -> ExchangeGate:
    roles = mock.Mock(describe=lambda: RolesResponse("dc1", Roles()))
    leader = await leader_with(OWN, *known)
    leader.membership.learn(record())
    return ExchangeGate(leader, roles, keyring, mock.Mock())


@pytest.mark.parametrize(
    ("has_keyring", "viewer", "is_shown"),
    [(True, "", True), (True, "shop", False), (False, "", False)],
)
async def test_only_full_members_see_the_fingerprints_of_our_gossip_keys(
    has_keyring: bool, viewer: str, is_shown: bool
) -> None:
    gate = await gate_with(keyring=Keyring(bytes(32)) if has_keyring else None)
    assert bool(gate.refreshed(HELLO, viewer, gate.summary("")).gossip_keys) == is_shown


@pytest.mark.parametrize("known", [[], [replace(OTHER, roles=("client",))]], ids=["new", "client"])
@pytest.mark.parametrize("has_proof", [False, True])
async def test_a_machine_that_we_do_not_know_as_a_server_is_admitted_by_its_signed_row(
    known: list[Row], has_proof: bool
) -> None:
    gate = await gate_with(*known)
    proofs = (sign_listing(PRIMARY_SIGNER, replace(OTHER, enrolled_s=1)),) if has_proof else ()
    with nullcontext() if has_proof else pytest.raises(DomainError):
        gate.authenticate(PEER, replace(HELLO, machines=proofs))


@pytest.mark.parametrize("rows_max", [0, 1])
async def test_a_server_that_its_branch_has_enrolled_is_admitted_only_within_the_branchs_limits(
    rows_max: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(branch_border, "BATCH_ROWS_MAX", rows_max)
    gate = await gate_with(Roles().with_branch("dc3"))
    proof = sign_listing(SECONDARY_SIGNER, replace(OTHER, branch=True))
    with nullcontext() if rows_max else pytest.raises(DomainError):
        gate.authenticate(PEER, replace(HELLO, machines=(proof,)))
