"""What a restored snapshot can and cannot change in the membership record."""

from typing import Any

import pytest

from proconsul.domain.enrolment.agent_ca import AGENT_CA, AgentCaState, Trust
from proconsul.domain.enrolment.grants import Grant
from proconsul.domain.federation import states
from proconsul.domain.federation.membership import KEY_PREFIXES, Membership
from proconsul.domain.federation.recovery import RECOVERY
from proconsul.domain.log.messages import MessageType
from proconsul.federation.membership.restore import amendment
from proconsul.pki.agent_ca import create_root
from proconsul.pki.certificates import utc
from tests.support.listed_machines import leader_with
from tests.support.trust_values import NOW_NS, REMOVED, TRUST, machine, revocation

WEB = machine("web", "dc1", "client")
UNKNOWN = machine("unknown", "dc1")
FOREIGN = Trust().with_root("dc1", create_root(1, utc(NOW_NS)))


def restore(leader: Any, snapshot: Any) -> Membership:
    """Amends the state of `snapshot`, and returns the record in it."""
    if commands := amendment(leader):
        for command in commands(snapshot.store):
            snapshot.fsm.apply(snapshot.index + 1, command)
    return Membership.decode(snapshot.store.metadata.with_prefix(KEY_PREFIXES))


async def snapshot_of_datacenters(*names: str) -> Any:
    snapshot = await leader_with()
    for name in names:
        state = states.FederationState(name)
        request = states.FederationStateRequest(op=states.FEDERATION_UPSERT, state=state)
        await snapshot.apply(MessageType.FEDERATION_STATE, request)
    return snapshot


@pytest.mark.parametrize("is_empty", [False, True])
@pytest.mark.parametrize("is_committed", [False, True])
async def test_no_revocation_or_withdrawal_is_undone(is_empty: bool, is_committed: bool) -> None:
    snapshot = await leader_with(WEB, Grant(WEB.enrolment_id, "api", 1))
    leader = await leader_with()
    leader.readiness.is_empty = is_empty
    leader.membership.learn(Membership.of(revocation(WEB), Grant(WEB.enrolment_id, "api", 2)))
    if is_committed:
        await leader.membership.commit()
    restored = restore(leader, snapshot)
    assert WEB.id in restored.machines
    assert not restored.members()
    assert not restored.granted()


@pytest.mark.parametrize(
    ("trust", "shares_a_machine", "is_ours"),
    [(TRUST, False, True), (None, True, True), (None, False, False), (FOREIGN, False, False)],
)
async def test_only_a_snapshot_of_this_federation_adds_machines(
    trust: Trust | None, shares_a_machine: bool, is_ours: bool
) -> None:
    snapshot = await leader_with(UNKNOWN, *([WEB] if shares_a_machine else []))
    await snapshot.put_record(AGENT_CA, trust and AgentCaState(trust))
    leader = await leader_with(TRUST, WEB)
    await leader.put_record(AGENT_CA, AgentCaState(TRUST))
    assert restore(leader, snapshot).members() == ([UNKNOWN, WEB] if is_ours else [WEB])
    assert snapshot.store.metadata.get(AGENT_CA).value == AgentCaState(TRUST)


async def test_a_removed_datacenter_does_not_return() -> None:
    snapshot = await snapshot_of_datacenters("dc2", "dc3")
    assert restore(await leader_with(REMOVED), snapshot).roles.removed == {"dc3"}
    assert [state.datacenter for state in snapshot.store.federation.all().value] == ["dc2"]


async def test_an_empty_primary_awaits_the_revocations_of_the_other_datacenters() -> None:
    snapshot = await snapshot_of_datacenters("dc1", "dc2")
    leader = await leader_with()
    leader.readiness.is_empty = True
    restore(leader, snapshot)
    assert snapshot.store.metadata.get(RECOVERY).value.awaited == ("dc2",)
