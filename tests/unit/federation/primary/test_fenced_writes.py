"""During a handover, nothing changes the data that the next primary is copying."""

import asyncio
from copy import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from proconsul.app.server import Server
from proconsul.domain.acl.authorizer import NOBODY
from proconsul.domain.acl.requests import ACLLoginParams
from proconsul.domain.acl.types import ACLAuthMethod, ACLPolicy, ACLRole, ACLToken
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.promotion import HANDOVER, Handover
from proconsul.domain.federation.states import FederationState
from proconsul.domain.mesh.config_entries.kinds import ExportedServicesConfigEntry
from proconsul.federation.primary.promotion import handover
from proconsul.rpc.methods import METHODS
from proconsul.rpc.table import Call
from proconsul.runtime.wakeup import Signal
from proconsul.server.replication.replicator import ReplicationStatus
from tests.support.issuer_support import Issuer
from tests.support.promotion_support import federation
from tests.support.single_server import PRIMARY_ACL, call, error_of, leading_server

FENCED = "nothing was written, because dc2 is being promoted"
NOT_SHARED = {
    # Each datacenter has its own data of these kinds.
    "Catalog", "Coordinate", "KVS", "Txn", "Session", "PreparedQuery", "Operator", "Internal",
    "AutoConfig", "AutoEncrypt", "ConnectCA.Sign", "ConnectCA.SignIntermediate", "ACL.ReplicationStatus",
    "ACL.AuthMethodSet", "Federation.DiscardConflicts", "AgentCA.Renew",
    "Machines.Declare", "Machines.Retire", "Machines.Revoke", "Machines.Withdraw", "Peering",
    "AgentCA.SignIntermediate", "AgentCA.Readmit", "Enrolment.GossipKeys",
    "Federation.ReportDial", "Federation.TestAlerts", "Entrance.Record",
    # Each datacenter publishes its state again.
    "FederationState.Apply",
    # The handover itself needs these.
    "Federation.Promote", "Federation.CatchUp",
    # These reach the fence only after their validation.
    "ACL.Login", "ACL.OIDCCallback", "Federation.Remove", "Federation.RepeatDeletions",
    "Entrance.FinishSignIn",
}  # fmt: skip
SHARED_WRITES = [
    name
    for name, method in METHODS.items()
    if not method.is_read and NOT_SHARED.isdisjoint({name, name.partition(".")[0]})
]
"""A new write counts as shared until it is listed above. This does not use the methods' own declarations."""


async def _begin_handover(server: Server) -> None:
    record = Handover("dc2", 1, server.context.unix_ns() + 30 * 10**9)
    await server.context.update_record(HANDOVER, lambda _: record)


async def test_every_write_of_shared_data_is_refused_during_a_handover() -> None:
    async with leading_server() as server:
        await _begin_handover(server)
        assert {"Intention.Apply", "AgentCA.Rotate"} <= set(SHARED_WRITES)
        for name in SHARED_WRITES:
            assert FENCED in await error_of(server, name), name
        for op in ("update", "upsert", "delete"):
            assert FENCED in await error_of(server, "Intention.Apply", op=op), op
        assert not (await call(server, "Intention.List")).intentions


async def test_a_former_primary_does_not_pass_on_the_write_of_a_branch() -> None:
    async with leading_server() as server:
        method = METHODS["Federation.Relays"]
        server.config.identity.primary_datacenter = "dc2"
        with pytest.raises(DomainError, match="the primary has changed"):
            await server.forwarder._table[method].handler(
                method.request(), Call(NOBODY, None, "shop7")
            )


async def test_reads_and_local_writes_continue_during_a_handover() -> None:
    async with leading_server() as server:
        await _begin_handover(server)
        await call(server, "Catalog.Register", node="n1", address="10.0.0.1")
        await call(server, "KVS.Apply", op="delete-tree")
        for name in ("ConfigEntry.Apply", "ConfigEntry.Delete"):
            await call(server, name, entry=ExportedServicesConfigEntry(name="default"))
        for name in ("ACL.TokenList", "ConfigEntry.ListAll", "Intention.List", "ConnectCA.Roots"):
            await call(server, name)


async def test_writes_that_were_held_back_go_to_the_new_primary(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    commit = handover.commit
    caught_up = asyncio.Event()
    resume = asyncio.Event()

    async def commit_later(*arguments: object) -> None:
        caught_up.set()
        await resume.wait()
        await commit(*arguments)

    monkeypatch.setattr(handover, "commit", commit_later)
    async with federation(tmp_path) as fed:
        old, new = fed.servers.values()
        await fed.promote("dc2")
        await caught_up.wait()
        writes = asyncio.gather(
            call(old, "Intention.Apply"),
            call(old, "ConfigEntry.Apply"),
            call(old, "ACL.PolicySet", policy=ACLPolicy(name="late")),
            call(old, "ACL.RoleSet", role=ACLRole(name="late")),
            call(old, "ACL.TokenSet", acl_token=ACLToken()),
        )
        await old.context.barrier()
        resume.set()
        intention_id, _, policy, role, token = await writes
        assert new.store.intentions.get(intention_id).value
        assert fed.services("dc2") == {"web"}
        assert (await call(new, "ACL.PolicyRead", datacenter="dc2", policy_id=policy.id)).policy
        assert (await call(new, "ACL.RoleRead", datacenter="dc2", role_id=role.id)).role
        assert new.store.acl.token_by_secret(token.secret_id).value


async def test_the_target_is_compared_only_after_admitted_writes_have_ended(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with leading_server() as server:
        context = server.context
        asked_at = asyncio.Future[int]()

        async def catch_up(_method: object, _request: object) -> None:
            asked_at.set_result(server.raft.applied_index)
            await asyncio.Future()

        monkeypatch.setattr(context, "call", catch_up)
        async with context.shared_writes.admit():
            await _begin_handover(server)
            for _ in range(5):
                await context.barrier()
            assert not asked_at.done()
            index = server.raft.applied_index
        assert await asked_at > index, "a barrier must flush the commands of cancelled requests"


@pytest.mark.parametrize("behind", ["acl-tokens", "config-entries", "intentions"])
async def test_a_target_has_caught_up_only_if_it_has_copied_every_kind(
    monkeypatch: pytest.MonkeyPatch, behind: str
) -> None:
    copied = ReplicationStatus(running=True, last_success=1.0)
    replicators = {
        kind: SimpleNamespace(status=copied, round_ended=Signal())
        for kind in ("acl-tokens", "config-entries", "intentions")
    }

    async def restart() -> None:
        replicators[behind].status = ReplicationStatus(running=True)

    monkeypatch.setattr(handover, "CATCH_UP_S", 0.001)
    with pytest.raises(DomainError, match=f"{behind}: the first comparison has not ended"):
        await handover.catch_up(replicators, restart)


async def test_a_leader_that_does_not_copy_tokens_cannot_catch_up() -> None:
    acl = replace(PRIMARY_ACL, enable_token_replication=False)
    async with leading_server(acl=acl) as server:
        assert "does not copy tokens" in await error_of(server, "Federation.CatchUp", primary="dc1")


async def test_a_leader_that_copies_from_another_primary_has_not_caught_up(tmp_path: Path) -> None:
    async with federation(tmp_path) as fed:
        with pytest.raises(DomainError, match="it copies from dc1"):
            await call(fed.servers["dc2"], "Federation.CatchUp", datacenter="dc2", primary="dc3")


async def test_no_datacenter_is_removed_during_a_handover() -> None:
    async with leading_server() as server:
        await call(server, "FederationState.Apply", op="upsert", state=FederationState("dc3"))
        await _begin_handover(server)
        assert FENCED in await error_of(server, "Federation.Remove", target="dc3")


async def test_a_login_issues_no_token_during_a_handover() -> None:
    async with leading_server() as server:
        issuer = Issuer()
        method = ACLAuthMethod("m", type="jwt", config=issuer.config(), token_locality="global")
        await call(server, "ACL.AuthMethodSet", auth_method=method)
        await _begin_handover(server)
        login = ACLLoginParams("m", issuer.sign())
        assert FENCED in await error_of(server, "ACL.Login", token="", auth=login)
