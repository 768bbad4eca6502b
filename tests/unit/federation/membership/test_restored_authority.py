"""Which CA for agents a restore leaves in force, and how it recognises a snapshot of this federation."""

from itertools import product

import pytest

from proconsul.domain.catalog.types import SERF_CHECK_ID, HealthCheck
from proconsul.domain.enrolment.agent_ca import AGENT_CA, AgentCaState, Trust
from proconsul.domain.federation.recovery import RECOVERY
from proconsul.federation.membership.restore import metadata_commands
from proconsul.rpc import methods
from proconsul.server.replication.fingerprint import FINGERPRINT, Fingerprint
from tests.support.endpoint_support import registration
from tests.support.listed_machines import leader_with
from tests.support.trust_values import PRIMARY_SIGNER, REMOVED, SECONDARY_SIGNER, TRUST
from tests.unit.federation.membership.test_restored_record import UNKNOWN, WEB, restore

PRESENT = AgentCaState(TRUST, (PRIMARY_SIGNER,))
SAVED = AgentCaState(Trust(TRUST.roots), (SECONDARY_SIGNER,))


@pytest.mark.parametrize(
    ("trust", "present", "saved", "expected"),
    [
        (TRUST, PRESENT, SAVED, AgentCaState(TRUST, (SECONDARY_SIGNER, PRIMARY_SIGNER))),
        (TRUST, PRESENT, None, PRESENT),
        (TRUST, None, SAVED, AgentCaState(TRUST, SAVED.signers)),
        (Trust(), None, SAVED, SAVED),
        (Trust(), None, None, None),
    ],
)
async def test_the_agents_ca_has_the_present_trust_and_loses_no_key(
    trust: Trust,
    present: AgentCaState | None,
    saved: AgentCaState | None,
    expected: AgentCaState | None,
) -> None:
    leader = await leader_with(trust, WEB)
    snapshot = await leader_with(WEB)
    await leader.put_record(AGENT_CA, present)
    await snapshot.put_record(AGENT_CA, saved)
    restore(leader, snapshot)
    assert snapshot.store.metadata.get(AGENT_CA).value == expected


@pytest.mark.parametrize("cluster_id", ["ours", "theirs"])
async def test_the_fingerprint_identifies_a_snapshot_that_shares_no_root_and_no_machine(
    cluster_id: str,
) -> None:
    leader = await leader_with(TRUST, WEB)
    snapshot = await leader_with(UNKNOWN)
    await leader.put_record(FINGERPRINT, Fingerprint("ours"))
    await snapshot.put_record(FINGERPRINT, Fingerprint(cluster_id))
    assert (UNKNOWN in restore(leader, snapshot).members()) == (cluster_id == "ours")


async def test_a_removal_outlasts_a_restore_without_the_managed_ca() -> None:
    leader = await leader_with(REMOVED, agent_ca_enabled=False)
    assert restore(leader, await leader_with()).roles.removed == {"dc3"}


async def test_an_unchanged_row_is_written_only_if_it_is_the_ca_so_that_agents_check_in() -> None:
    for key, value in product((AGENT_CA.key(), "other"), ("", "{}")):
        snapshot = await leader_with()
        await snapshot.set_metadata(key, value)
        commands = list(metadata_commands({key: value}, snapshot.store))
        assert bool(commands) == bool(value and key == AGENT_CA.key())


async def test_an_empty_primary_looks_for_the_agents_in_the_snapshot() -> None:
    snapshot = await leader_with()
    check = HealthCheck(check_id=SERF_CHECK_ID)
    snapshot.handle(methods.CATALOG_REGISTER, registration(node="agent", check=check))
    snapshot.handle(methods.CATALOG_REGISTER, registration(node="external"))
    leader = await leader_with()
    leader.readiness.is_empty = True
    restore(leader, snapshot)
    assert snapshot.store.metadata.get(RECOVERY).value.missing == {"agent": "10.0.0.1"}
