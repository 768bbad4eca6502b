"""The admission of every method, for every sender, in every state of a server."""

from collections.abc import Iterator
from itertools import product
from typing import Any

import pytest
from msgspec.structs import asdict

from proconsul.domain.errors import DeposedError, NoLeaderError, PermissionDeniedError
from proconsul.rpc.methods import METHODS
from proconsul.rpc.methods.streams import PEERING_SECRET, SNAPSHOT_RESTORE, STREAM
from proconsul.rpc.policy import CallSender, CallStage, ServerCondition, Wait, decide
from proconsul.rpc.table import Access, Method, Routing

ALL = [*METHODS.values(), STREAM, SNAPSHOT_RESTORE, PEERING_SECRET]
ENROLMENT = {
    "Invitation.Create", "Invitation.Redeem", "Machines.ClaimTokens", "Machines.ReturnTokens",
}  # fmt: skip
UNPROTECTED = {
    # A gateway needs these before the server can reach another datacenter. Agents repeat them.
    "AgentCA.Readmit", "AgentCA.Renew", "AgentCA.SignIntermediate", "AutoConfig.Enrol",
    "AutoConfig.InitialConfiguration", "AutoConfig.Request", "AutoEncrypt.Sign", "ConnectCA.Sign",
    "ConnectCA.SignIntermediate", "Enrolment.GossipKeys", "FederationState.Apply",
    # These take a revoked leader out of Raft.
    "Operator.RaftRemovePeerByAddress", "Operator.RaftRemovePeerByID", "Operator.TransferLeader",
    "Machines.Withdraw",
    # A successor would miss nothing of these.
    "ACL.ReplicationStatus", "Coordinate.Update", "Federation.CatchUp", "Internal.EventFire",
    "Federation.ReportDial", "Internal.KeyringOperation", "Internal.ReplicationProblems",
    "Federation.TestAlerts", "Entrance.Record",
}  # fmt: skip


def combinations(kind: Any, **others: Any) -> list[Any]:
    """Returns all values in which each field has its default or its other value."""
    choices = [{value, others[name]} for name, value in asdict(kind()).items()]
    return [kind(*values) for values in product(*choices)]


STATES = combinations(
    ServerCondition,
    datacenter="",
    has_old_record=True,
    emptiness="it is empty",
    awaited=("dc3",),
    replacement="it was replaced",
    may_be_replaced=True,
    is_deposed=True,
    next_primary="dc2",
)
SENDERS = [
    CallSender(is_this_process=True),
    CallSender(),
    CallSender(is_urgent=True),
    CallSender(is_server=True, is_listed=True),
    CallSender(is_listed=True, is_bystander=True),
    CallSender(is_server=True, is_listed=True, is_remote=True, is_bystander=True),
    CallSender(is_server=True, is_remote=True, is_bystander=True, exclusion="a revoked machine"),
    CallSender(is_server=True, is_listed=True, is_remote=True, is_bystander=True, branch="shop7"),
]


def objections(
    method: Method, sender: CallSender, state: ServerCondition, stage: CallStage
) -> Iterator[type]:
    """Yields all reasons not to serve the call, the strongest first."""
    name = method.name
    if stage is CallStage.IDENTIFY:
        diagnoses = method.is_read and method.route in (Routing.HERE, Routing.DATACENTER)
        if sender.is_remote and not (diagnoses or state.emptiness or "GossipKeys" in name):
            yield from [Wait] * state.has_old_record
            yield from [PermissionDeniedError] * bool(sender.exclusion)
    elif stage is CallStage.FORWARD:
        if state.is_deposed and not (method.is_read or sender.is_this_process):
            yield DeposedError
    elif stage is CallStage.SHARE:
        yield from [Wait] * bool(state.next_primary and method.is_fenced)
    else:
        if stage is CallStage.RECEIVE and is_forbidden(method, sender):
            yield PermissionDeniedError
        can_be_lost = not method.is_read and name not in UNPROTECTED
        if (can_be_lost and state.replacement) or lacks_state(method, sender, state):
            yield NoLeaderError
        if can_be_lost and state.may_be_replaced and not (state.emptiness or sender.is_urgent):
            yield from [Wait] * (stage is CallStage.HANDLE)


def is_forbidden(method: Method, sender: CallSender) -> bool:
    if sender.branch:
        return method.branch is None
    if method.name == "Enrolment.GossipKeys":
        return not (sender.is_listed or sender.is_this_process)
    return method.access is Access.SERVERS and not (sender.is_server or sender.is_this_process)


def lacks_state(method: Method, sender: CallSender, state: ServerCondition) -> bool:
    name = method.name
    if name.startswith("Status."):
        return False
    if state.emptiness:
        return not (sender.is_this_process and name in {"ACL.BootstrapTokens", "Snapshot.Restore"})
    is_shared = method.is_fenced and name not in ENROLMENT and name != "Invitation.Revoke"
    is_withheld = is_shared or name in {
        "Intention.Match", "Intention.Check", "ACL.OIDCCallback",
        "Entrance.Check", "Entrance.Reach", "Entrance.FinishSignIn",
    }  # fmt: skip
    return bool(state.awaited) and (is_withheld or sender.is_bystander)


@pytest.mark.parametrize("stage", CallStage)
def test_every_method_sender_and_state_gets_the_specified_decision(stage: CallStage) -> None:
    outcomes = set()
    for method, sender, state in product(ALL, SENDERS, STATES):
        decision = decide(method, sender, state, stage)
        outcome = None if decision is None else type(decision)
        expected = next(objections(method, sender, state, stage), None)
        assert outcome is expected, (method, sender, state)
        outcomes.add(outcome)
    assert outcomes > {None}
