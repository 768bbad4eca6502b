"""When datacenters change their roles, every leaf verifies everywhere after every Raft command."""

import contextlib
import itertools
import time
from copy import replace
from datetime import UTC, datetime
from typing import Any

import pytest

from proconsul.diagnostics.calls.facts import Fact, Facts, MeshCall
from proconsul.diagnostics.calls.trust import certificates_hop
from proconsul.domain.log.messages import MessageType
from proconsul.domain.options import DCSpecificRequest
from proconsul.mesh.ca.handover import awaited_datacenters
from proconsul.mesh.ca.primary import sign_with_root
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.server.timers.expiry import ExpiryClock
from tests.support.authority_support import Datacenter, accepted

pytestmark = pytest.mark.deadline(20)


HOUR_NS = 3_600_000_000_000


class LeaderKilledError(Exception):
    pass


class Member(Datacenter):
    """A datacenter whose leader routines are run step by step. It keeps nothing in memory between steps."""

    def __init__(self, name: str, federation: dict[str, Member]) -> None:
        super().__init__(name)
        self.federation = federation
        self.is_silent = False
        self.commands_left = -1
        self.now_ns = time.time_ns()
        federation[name] = self

    async def apply(self, type_: MessageType, request: Any, *, may_ignore: bool = False) -> Any:
        self.commands_left -= 1
        if self.commands_left == -1:
            raise LeaderKilledError
        return await super().apply(type_, request, may_ignore=may_ignore)

    async def call(self, _method: Method, _request: object) -> list[str]:
        return list(self.federation)

    async def call_datacenter(self, method: Method, datacenter: str, request: Any) -> Any:
        self.remote = self.federation[datacenter]
        if self.federation[datacenter].is_silent:
            raise TimeoutError
        return await super().call_datacenter(method, datacenter, request)

    async def follow(self, primary: Member, *, finish: bool = False) -> None:
        self.config.identity.primary_datacenter = primary.datacenter
        root_id = primary.ca.active_root().id if finish else ""
        if primary is self:
            await self.ca.initialize_primary()
            await sign_with_root(self.ca, root_id)
        else:
            await self.secondary_of(primary).adopt(
                await primary.roots(DCSpecificRequest()), root_id
            )

    async def awaited(self, clock: ExpiryClock | None = None) -> list[str]:
        previous = self.ca.previous_signer()
        assert previous is not None
        return await awaited_datacenters(
            self.ca, self.ca.active_root(), previous, clock or self.believed_clock()
        )


async def federation() -> list[Member]:
    by_name: dict[str, Member] = {}
    members = [Member(name, by_name) for name in ("dc1", "dc2", "dc3")]
    for member in members:
        await member.follow(members[0])
    return members


async def promote(primary: Member, members: list[Member], killed_after: int = -1) -> None:
    order = [primary, *(member for member in members if member is not primary)]
    for finish, member in itertools.product((False, True), order):
        for commands in dict.fromkeys((killed_after, -1)):
            member.commands_left = commands
            with contextlib.suppress(LeaderKilledError):
                await member.follow(primary, finish=finish)
            member.commands_left = -1
            leaf, key = await member.leaf()
            assert all(accepted(leaf, key, pem) for pem in {peer.roots_pem for peer in members})
    for member in members:
        assert accepted(*await member.leaf(), primary.ca.active_root().root_cert)
        assert len(member.store.connect.signing_states()) == 1, "earlier keys are deleted"


@pytest.mark.ci
@pytest.mark.parametrize("commands", range(4))
async def test_a_promotion_and_its_reversal_survive_a_killed_leader_at_every_step(
    commands: int,
) -> None:
    members = dc1, dc2, _ = await federation()
    first_leaf = await dc1.leaf()
    await promote(dc2, members, commands)
    await promote(dc1, members, commands)
    assert len(dc2.root_ids) == 3
    assert accepted(*first_leaf, dc2.roots_pem)


@pytest.mark.parametrize("winner", range(3))
async def test_competing_promotions_end_under_the_winners_root(winner: int) -> None:
    members = _, dc2, dc3 = await federation()
    await dc2.follow(dc2)
    await dc3.follow(dc3)
    assert await dc2.awaited() == ["dc1", "dc3"]
    await promote(members[winner], members)


async def test_a_silent_datacenter_is_awaited_for_half_the_life_of_a_leaf() -> None:
    dc1, dc2, dc3 = await federation()
    dc1.is_silent = True
    await dc2.follow(dc2)
    await dc3.follow(dc2)
    dc2.now_ns += 35 * HOUR_NS
    assert await dc2.awaited() == await dc3.awaited() == ["dc1"]
    dc2.now_ns += HOUR_NS
    assert await dc2.awaited() == []


@pytest.mark.parametrize("days", [-20_000, -30, 2, 400, 5000])
async def test_a_jump_of_the_clock_ends_no_handover(days: int) -> None:
    dc1, dc2, _ = await federation()
    dc1.is_silent = True
    await dc2.follow(dc2)
    running = dc2.believed_clock()
    dc2.now_ns += days * 24 * HOUR_NS
    assert await dc2.awaited(running) == ["dc1", "dc3"]
    assert await dc2.awaited(ExpiryClock(dc2.unix_ns)) == ["dc1", "dc3"]


@pytest.mark.parametrize("days", [-30, 400])
async def test_nobody_is_awaited_if_the_key_was_invalid_at_the_promotion(days: int) -> None:
    _, dc2, _ = await federation()
    dc2.now_ns += days * 24 * HOUR_NS
    await dc2.follow(dc2)
    assert await dc2.awaited(ExpiryClock(dc2.unix_ns)) == []


async def test_a_rotation_during_a_handover_waits_only_for_datacenters_that_respond() -> None:
    dc1, dc2, dc3 = await federation()
    dc1.is_silent = True
    await dc2.follow(dc2)
    await dc2.rotate()
    assert await dc2.awaited() == ["dc3"]
    await promote(dc2, [dc2, dc3])


async def test_a_datacenter_of_another_mesh_trusts_the_root_before_it_changes_its_domain() -> None:
    dc1, dc2, _ = await federation()
    dc2.is_silent = True
    dc4 = Member("dc4", dc1.federation)
    await dc4.follow(dc4)
    own_roots = dc4.roots_pem
    own_domain = dc4.ca.provider().trust
    await dc4.follow(dc1)
    assert dc4.ca.provider().trust == own_domain
    assert accepted(*await dc4.leaf(), own_roots)
    assert accepted(*await dc1.leaf(), dc4.roots_pem)
    assert await dc4.awaited() == []
    await dc4.follow(dc1, finish=True)
    assert dc4.ca.provider().trust == dc1.ca.provider().trust
    assert accepted(*await dc4.leaf(), dc1.roots_pem)


async def test_an_intermediate_that_was_mistaken_for_the_root_is_repaired() -> None:
    members = _, dc2, _ = await federation()
    provider = dc2.ca.provider()
    assert provider.state is not None
    await provider.save(replace(provider.state, id=replace(provider, has_own_root=True).id))
    await provider.forget()
    await promote(dc2, members)


@pytest.mark.parametrize("was_rotated", [False, True])
async def test_a_configured_root_is_kept_only_while_it_is_the_active_one(was_rotated: bool) -> None:
    members = dc1, dc2, dc3 = await federation()
    state = dc1.ca.provider().state
    assert state is not None
    await dc2.rotate(PrivateKey=state.private_key, RootCert=state.root_cert)
    if was_rotated:
        await dc1.rotate()
    for secondary in (dc2, dc3):
        await secondary.follow(dc1)
    await promote(dc2, members)
    assert (dc2.ca.active_root().root_cert != state.root_cert) == was_rotated


async def test_mesh_why_evaluates_the_key_that_signs_and_not_the_active_root() -> None:
    async def verdict(ours: Member, theirs: Member, later_s: int = 60) -> str:
        call = MeshCall("web", "api", ours.datacenter)
        facts = Facts(call, None, False, datetime.fromtimestamp(time.time() + later_s, UTC))  # type: ignore[arg-type]
        for member in (ours, theirs):
            request = DCSpecificRequest(datacenter=member.datacenter)
            facts.known[f"{methods.CONNECT_CA_ROOTS} {request!r}"] = Fact(
                await member.roots(request)
            )
        return certificates_hop(facts, theirs.datacenter).verdict

    _, dc2, dc3 = await federation()
    await dc2.follow(dc2)
    assert await verdict(dc2, dc3) == "works"
    await dc2.follow(dc2, finish=True)
    assert not accepted(*await dc2.leaf(), dc3.roots_pem)
    assert await verdict(dc2, dc3) == await verdict(dc3, dc2) == "fails"
    await dc3.follow(dc2)
    assert await verdict(dc2, dc3) == "works"
    await dc3.follow(dc2, finish=True)
    await dc3.ca.prune(dc3.believed_clock(), dc3.root_ids)
    assert await verdict(dc2, dc3, later_s=0) == "unknown"
    assert await verdict(dc2, dc3) == "works"
