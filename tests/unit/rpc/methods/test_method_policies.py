"""The policies whose mistakes would lose writes or open the server port."""

from collections.abc import Callable

import pytest

from proconsul.domain.base import encode
from proconsul.rpc.methods import KVS_GET, METHODS, policy_of
from proconsul.rpc.table import Access, Empty, Method, Owner, Routing, write
from tests.unit.rpc.forward_support import (
    HERE,
    RESPONSE,
    THERE,
    FakeServer,
    new_forwarder,
    server_at,
)


def _names(condition: Callable[[Method], bool]) -> set[str]:
    return {name for name, method in METHODS.items() if condition(method)}


def test_every_write_names_its_owner() -> None:
    assert _names(lambda m: m.owner is None) == _names(lambda m: m.is_read)
    with pytest.raises(TypeError, match="owner"):
        write("New.Apply", Empty, Empty)


def test_the_primary_owns_the_data_that_secondaries_replicate() -> None:
    assert _names(lambda m: m.owner is Owner.PRIMARY) == {
        "ACL.Apply", "ACL.Bootstrap", "ACL.BootstrapTokens", "ACL.TokenSet", "ACL.TokenClone",
        "ACL.TokenDelete", "ACL.PolicySet", "ACL.PolicyDelete", "ACL.RoleSet", "ACL.RoleDelete",
        "ACL.AuthMethodDelete", "ACL.Login", "ACL.Logout", "ConfigEntry.Apply", "ConfigEntry.Delete",
        "Intention.Apply", "ConnectCA.ConfigurationSet", "Invitation.Create", "Invitation.Redeem",
        "Machines.ClaimTokens", "Machines.Grant", "Machines.ReturnTokens",
        "Invitation.Revoke", "AgentCA.Rotate", "Federation.Remove", "Federation.Relays",
        "Federation.Confine", "ConfigEntry.Transact", "ACL.OIDCCallback", "ACL.BranchLogout",
        "People.Add", "People.Remove", "People.Restrict", "People.SetSshAccess",
        "Federation.RepeatDeletions", "Entrance.FinishSignIn",
    }  # fmt: skip


def test_only_six_writes_to_the_primary_begin_outside_the_fence() -> None:
    shared = _names(lambda m: m.owner is Owner.PRIMARY or m.route is Routing.PRIMARY)
    assert shared - _names(lambda m: m.is_read or m.is_fenced) == {
        "ACL.Login", "ACL.OIDCCallback", "Federation.Remove", "FederationState.Apply",
        "Federation.RepeatDeletions", "Entrance.FinishSignIn",
    }  # fmt: skip


def test_callers_without_a_certificate_can_only_obtain_one_or_give_it_up() -> None:
    assert _names(lambda m: m.access is Access.ENROLMENT) == {
        "AgentCA.Readmit",
        "Enrolment.Roots",
        "Invitation.Redeem",
    }
    assert _names(lambda m: m.access is Access.INSECURE) == {
        "AutoConfig.Request", "AutoConfig.InitialConfiguration", "AutoEncrypt.Sign", "AgentCA.Renew",
        "AgentCA.Servers", "Machines.Retire",
    }  # fmt: skip


def test_a_recovering_datacenter_responds_to_everybody_only_about_its_status() -> None:
    assert _names(lambda m: not m.needs_state) == _names(lambda m: m.name.startswith("Status."))


def test_only_heartbeats_and_status_calls_are_writes_without_an_audit_record() -> None:
    assert _names(lambda m: m.is_routine and not m.is_read) == {
        "Coordinate.Update", "Session.Renew", "ACL.ReplicationStatus", "Internal.ReplicationProblems",
        "Entrance.Record",
    }  # fmt: skip


def test_writes_and_random_responses_are_never_cached() -> None:
    assert not _names(
        lambda m: m.is_cacheable and (m.name.startswith("PreparedQuery.Execute") or not m.is_read)
    )


def test_an_unknown_method_is_not_repeated_and_needs_a_certificate() -> None:
    unknown = policy_of("KVS.Unknown")
    assert (unknown.is_read, unknown.is_cacheable, unknown.access) == (False, False, Access.AGENTS)


async def test_a_read_that_is_tried_without_a_task_sends_nothing_to_other_datacenters() -> None:
    server = FakeServer(
        is_leader=True, known={"dc2": [server_at("s", "dc2")]}, outcomes=[encode(RESPONSE)]
    )
    forwarder = new_forwarder(server)
    forwarder._table[KVS_GET].handler = lambda *_: forwarder.call_datacenter(KVS_GET, "dc2", THERE)
    assert forwarder.try_call(KVS_GET, HERE) is None
    assert server.sent == []
    assert await forwarder.call(KVS_GET, HERE) == RESPONSE
