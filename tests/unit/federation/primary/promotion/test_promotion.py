"""Promotions between real servers: nothing acknowledged is lost or unreported, and one primary remains."""

import asyncio
from collections.abc import AsyncIterator
from copy import replace
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from proconsul.domain.acl import types as t
from proconsul.domain.acl.requests import ACLTokenBatchSetRequest
from proconsul.domain.base import raw_time
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.roles import ROLES, Promotion, Roles
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.operator.types import SnapshotRequest
from proconsul.federation.primary.promotion import handover
from proconsul.rpc import methods
from proconsul.settings.acl import AclSettings
from proconsul.util.address import host_port
from proconsul.util.errors import ProconsulError
from tests.support.endpoint_support import ServerInMemory
from tests.support.promotion_support import ACL, MASTER, federation
from tests.support.server_support import client, running
from tests.support.single_server import leading_server
from tests.support.waiting import until


async def test_planned_promotions_lose_and_fail_no_write(tmp_path: Path) -> None:
    async with federation(tmp_path, 3) as fed:
        local = await fed.rpc("dc1", methods.ACL_TOKEN_SET, acl_token=t.ACLToken(local=True))
        acknowledged = {local.secret_id}
        done = asyncio.Event()

        async def write(name: str) -> None:
            while not done.is_set():
                token = await fed.rpc(name, methods.ACL_TOKEN_SET, acl_token=t.ACLToken())
                acknowledged.add(token.secret_id)

        async with asyncio.TaskGroup() as writers:
            for name in fed.servers:
                writers.create_task(write(name))
            for epoch, target in enumerate(("dc2", "dc1"), start=1):
                plan = await fed.promote(target)
                assert (plan.epoch, plan.refusals) == (epoch, ())
                await fed.agree_on(target)
            done.set()
        assert all(fed.servers["dc1"].store.acl.token_by_secret(s).value for s in acknowledged)
        assert not any(map(fed.conflicts, fed.servers))
        assert (await fed.promote("dc1")).epoch == 0


@pytest.mark.ci
@pytest.mark.parametrize("victim", ["dc1", "dc2"])
@pytest.mark.parametrize("phase", ["catching up", "committing", "committed"])
async def test_a_handover_survives_the_loss_of_a_leader(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, phase: str, victim: str
) -> None:
    async with federation(tmp_path) as fed:
        step = "_wait_for_target" if phase == "catching up" else "commit"
        original = getattr(handover, step)
        reached = asyncio.Event()
        resume = asyncio.Event()

        async def paused(*arguments: Any) -> Any:
            monkeypatch.setattr(handover, step, original)
            reached.set()
            if phase == "committed":
                fed.partition("dc1")
            else:
                await resume.wait()
            return await original(*arguments)

        monkeypatch.setattr(handover, step, paused)
        monkeypatch.setattr(handover, "RETRY_S", 0.05)
        await fed.write("dc1", "before")
        await fed.promote("dc2")
        await until(
            lambda: fed.primary("dc1") == "dc2" if phase == "committed" else reached.is_set()
        )
        await fed.stop(victim)
        fed.partition()
        resume.set()
        await fed.start(victim)
        await fed.agree_on("dc2")
        await fed.write("dc1", "after")
        assert fed.services("dc2") == {"before", "after"}


@pytest.mark.ci
async def test_a_handover_that_cannot_finish_is_given_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with federation(tmp_path) as fed:
        plan = await fed.promote("dc2", dry_run=True)
        context = fed.servers["dc1"].context
        assert not context.store.metadata.has_records()
        fed.partition("dc2")
        await handover.begin(context, plan)
        with pytest.raises(ProconsulError, match="dc2 is being promoted"):
            await handover.begin(context, replace(plan, target="dc3"))
        monkeypatch.setattr(handover, "HANDOVER_S", 0.1)
        await fed.restart("dc1")
        await fed.write("dc1", "held back")
        status = await fed.rpc("dc1", methods.FEDERATION_PRIMARY)
        assert (status.primary, status.epoch) == ("dc1", 0)
        assert "dc2 did not catch up" in status.handover.error


@pytest.mark.ci
async def test_refusals_name_the_server_and_the_remedy(tmp_path: Path) -> None:
    async with federation(tmp_path) as fed:

        async def refusals(target: str = "dc2") -> str:
            return "\n".join(
                (await fed.rpc("dc1", methods.FEDERATION_PROMOTE, target=target)).refusals
            )

        async def token(name: str, **policy: Any) -> str:
            row = await fed.rpc(
                "dc1", methods.ACL_POLICY_SET, policy=t.ACLPolicy(name=name, **policy)
            )
            linked = t.ACLToken(policies=[t.ACLLink(row.id)])
            return (await fed.rpc("dc1", methods.ACL_TOKEN_SET, acl_token=linked)).secret_id

        with pytest.raises(ProconsulError, match='acl = "write"'):
            await fed.promote("dc2", token=await token("weak", rules='operator = "write"'))
        assert "choose one of dc1, dc2" in await refusals("dc9")
        assert "acl.tokens.replication" not in await refusals("dc9")
        for secret in ("", await token("scoped", rules=t.MANAGEMENT_RULES, datacenters=["dc1"])):
            fed.replication_tokens["dc1"] = secret
            assert "dc1.dc1 could not copy from dc2" in await refusals()
        await fed.restart("dc2", acl=replace(ACL, enable_token_replication=False))
        await fed.agree_on("dc1")
        assert "dc2.dc2 would lose tokens: set acl.enable_token_replication" in await refusals()
        lan = fed.servers["dc2"].lan
        await lan.set_tags(
            {key: value for key, value in lan.local().tags.items() if key != "proconsul"}
        )
        assert "runs on dc2.dc2: edit primary_datacenter" in await refusals()
        assert not fed.servers["dc1"].store.metadata.has_records()


async def test_data_that_a_forced_primary_lacks_is_saved_wherever_it_was(tmp_path: Path) -> None:
    async with federation(tmp_path, 3) as fed:
        revoked = await fed.rpc("dc1", methods.ACL_TOKEN_SET, acl_token=t.ACLToken())
        await fed.write("dc1", "changed")
        await fed.agree_on("dc1")
        await until(lambda: fed.servers["dc2"].store.acl.token_by_secret(revoked.secret_id).value)
        fed.partition("dc2")
        plan = await fed.promote("dc2", force=True)
        assert any(line.startswith("acl-tokens: changes after") for line in plan.may_be_missing)
        with pytest.raises(ProconsulError, match="no longer allowed"):
            await fed.rpc("dc2", methods.ACL_BOOTSTRAP_TOKENS, token="")
        await fed.write("dc2", "new")

        await fed.rpc("dc1", methods.ACL_TOKEN_DELETE, token_id=revoked.accessor_id)
        lost = await fed.rpc("dc1", methods.ACL_TOKEN_SET, acl_token=t.ACLToken())
        denial = ixn.Intention(source_name="a", destination_name="b", action="deny")
        await fed.rpc("dc1", methods.INTENTION_APPLY, op=ixn.CREATE, intention=denial)
        await fed.write("dc1", "changed", "grpc")
        await fed.write("dc1", "lost")
        await fed.agree_on("dc1", "dc3")

        fed.replication_tokens["dc1"] = ""
        fed.partition()
        await until(lambda: fed.servers["dc1"].store.metadata.get(ROLES).value)
        await fed.restart("dc1")
        assert fed.primary("dc1") == "dc2"
        assert "lost" in fed.services("dc1"), "nothing is replaced before it could be compared"
        expired = t.ACLToken(
            accessor_id=str(uuid4()), secret_id=str(uuid4()), raw_expiration_time=raw_time(10**18)
        )
        batch = ACLTokenBatchSetRequest([expired])
        await fed.servers["dc1"].context.apply(MessageType.ACL_TOKEN_SET, batch)
        fed.replication_tokens.clear()
        await fed.agree_on("dc2")

        entries = {
            ("service-defaults/lost", "only-here"),
            ("service-defaults/changed", "different"),
        }
        tokens = {(lost.accessor_id, "only-here")}
        assert not fed.servers["dc2"].store.acl.token_by_secret(revoked.secret_id).value
        assert fed.conflicts("dc3") >= entries
        assert fed.conflicts("dc1") >= entries | tokens
        rows = await fed.rpc("dc1", methods.FEDERATION_CONFLICTS)
        assert [row.kind for row in rows] == [
            *["acl-tokens"] * 2,
            *["config-entries"] * 2,
            "intentions",
        ]
        assert [row.name for row in rows if row.superseded] == [expired.accessor_id]
        assert any(lost.secret_id in row.row for row in rows)
        with pytest.raises(ProconsulError, match="Permission denied"):
            await fed.rpc("dc1", methods.FEDERATION_CONFLICTS, token="")
        survey = await fed.rpc("dc2", methods.INTERNAL_FEDERATION_SURVEY)
        assert "dc1 had changes that the new primary lacks" in survey.document
        await fed.rpc("dc1", methods.FEDERATION_DISCARD_CONFLICTS)
        assert not fed.conflicts("dc1")


@pytest.mark.parametrize("force", [True, pytest.param(False, marks=pytest.mark.ci)])
async def test_the_later_of_competing_promotions_wins(tmp_path: Path, force: bool) -> None:
    async with federation(tmp_path, 3) as fed:
        fed.partition("dc2")
        await fed.promote("dc3", force=force)
        await fed.agree_on("dc3", "dc1", "dc3")
        await fed.promote("dc2", force=True)
        for name in ("dc2", "dc3"):
            await fed.write(name, name)
        fed.partition()
        await fed.agree_on("dc2")
        assert fed.services("dc3") == {"dc2"}
        assert fed.conflicts("dc3") == {("service-defaults/dc3", "only-here")}


async def test_an_older_snapshot_does_not_undo_a_promotion(tmp_path: Path) -> None:
    async def chunks(*parts: bytes) -> AsyncIterator[bytes]:
        for part in parts:
            yield part

    async with federation(tmp_path) as fed:
        backups = {}
        for name, server in fed.servers.items():
            _, body = await server.snapshots.snapshot(
                SnapshotRequest(datacenter=name, token=MASTER), chunks()
            )
            backups[name] = [part async for part in body]
        await fed.promote("dc2")
        for name, server in fed.servers.items():
            await fed.agree_on("dc2")
            request = SnapshotRequest(datacenter=name, token=MASTER, op=1)
            await server.snapshots.snapshot(request, chunks(*backups[name]))
            assert server.store.metadata.get(ROLES).value.latest.primary == "dc2"
        await fed.write("dc1", "after")
        await fed.agree_on("dc2")


async def test_an_edited_primary_is_obeyed_and_can_get_an_epoch(tmp_path: Path) -> None:
    async with federation(tmp_path, 3) as fed:
        await fed.stop("dc1")
        for name in ("dc2", "dc3"):
            await fed.restart(name, "dc2")
        with pytest.raises(ProconsulError, match="no longer allowed"):
            await fed.rpc("dc2", methods.ACL_BOOTSTRAP_TOKENS, token="")
        assert (await fed.promote("dc2", force=True)).epoch == 1
        await fed.start("dc1")
        await fed.agree_on("dc2")

        await fed.stop("dc2")
        for name in ("dc3", "dc1"):
            await fed.restart(name, "dc3")
        await fed.agree_on("dc3")


@pytest.mark.ci
async def test_clients_and_new_datacenters_follow_but_other_primaries_do_not(
    tmp_path: Path,
) -> None:
    async with federation(tmp_path, acl=AclSettings(), connect_enabled=False) as fed:
        await fed.write("dc1", "web")
        await fed.start("own", "own")
        await fed.promote("dc2", force=False)
        await fed.agree_on("dc2", "dc1", "dc2")
        await fed.start("dc3")
        await fed.agree_on("dc2", "dc3")
        await fed.servers["own"].federation_parts.role_exchange.fetch(
            fed.servers["own"].routes.servers("dc2")[0]
        )
        assert fed.primary("own") == "own"
        agent = client("c1")
        async with running(agent):
            await agent.lan.join([host_port(fed.servers["dc1"].lan.local().address)])
            await until(lambda: agent.config.identity.primary_datacenter == "dc2")


async def test_a_leader_stores_a_removal_that_it_learns_from_another_datacenter() -> None:
    async with leading_server() as server:
        server.context.membership.learn(
            Membership(roles := Roles().with_removal("dc3", removed=True))
        )
        await until(lambda: server.store.metadata.get(ROLES).value == roles)


def test_leader_routines_restart_at_each_promotion_but_not_at_a_removal() -> None:
    tracker = ServerInMemory().membership
    epochs = []
    tracker.on_promotion = lambda: epochs.append(tracker.roles.latest.epoch)
    tracker.learn(Membership(tracker.roles.with_removal("dc3", removed=True)))
    tracker.learn(Membership(tracker.roles.promoted(Promotion(1, 0, "dc2", "dc1"))))
    tracker.learn(Membership(tracker.roles.promoted(Promotion(2, 0, "dc2", "dc1", forced=True))))
    assert epochs == [1, 2]
