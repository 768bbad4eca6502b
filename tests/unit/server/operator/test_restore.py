"""`PUT /v1/snapshot` on real servers gives back no access unless the request says so."""

import asyncio
import json
import time
from pathlib import Path
from typing import Any

import pyrage
import pytest

from proconsul.app.server import Server
from proconsul.domain.acl.requests import ACLTokenDeleteRequest, ACLTokenSetRequest
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.operator.types import SnapshotRequest
from proconsul.enrolment.client import enrol
from proconsul.rpc import methods
from proconsul.rpc.snapshot_stream import nothing
from tests.support.enrolment_support import ROOT, Cluster, applicant, started_primary
from tests.support.http_requests import make, send_request

HOUR_NS = 3600 * 10**9

cluster = pytest.fixture(started_primary, name="cluster")


async def create(server: Server, **fields: Any) -> ACLToken:
    request = ACLTokenSetRequest(acl_token=ACLToken(**fields), create=True, token=ROOT)
    return await server.call(methods.ACL_TOKEN_SET, request)


async def delete(server: Server, token: ACLToken) -> None:
    await server.call(
        methods.ACL_TOKEN_DELETE, ACLTokenDeleteRequest(token_id=token.accessor_id, token=ROOT)
    )


async def save(server: Server) -> bytes:
    _, archive = await server.snapshots.snapshot(SnapshotRequest(token=ROOT), nothing())
    return b"".join([chunk async for chunk in archive])


async def restore(server: Server, archive: bytes, query: str = "") -> Any:
    api, agent = make()
    agent.snapshot = server.snapshots.snapshot
    response = await send_request(api, "PUT", f"/v1/snapshot?token={ROOT}{query}", archive)
    if response.status != 200:
        return f"{response.status} {response.body.decode()}"
    return json.loads(response.body)


@pytest.mark.parametrize("query", ["", "&force"])
async def test_exactly_the_tokens_that_would_work_again_need_a_choice(
    cluster: Cluster, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, query: str
) -> None:
    server = cluster.first
    secret = "bbbbbbbb-0000-4000-8000-000000000001"
    deleted = await create(server, description=f"leaked {secret}", secret_id=secret)
    rotated = await create(server, description="rotated", local=True)
    expired = await create(server, expiration_ttl_ns=HOUR_NS)
    await create(server, description="kept")
    machine = await enrol(await cluster.invite("dc1", "client"), applicant("c1"))
    of_machine = server.store.acl.token_by_secret(machine.tokens["agent"]).value
    archive = await save(server)
    for token in (deleted, rotated, expired, of_machine):
        await delete(server, token)
    await create(server, accessor_id=rotated.accessor_id)
    monkeypatch.setattr(server.context, "unix_ns", lambda: time.time_ns() + 2 * HOUR_NS)

    refusal = await restore(server, archive, query)

    assert refusal.startswith("409 ")
    assert [line.strip() for line in refusal.splitlines() if " added " in line] == [
        f'added local-token "{rotated.accessor_id}" "rotated"',
        f'added token "{deleted.accessor_id}" "leaked <hidden>"',
    ]
    assert "?access=keep" in refusal
    assert not cluster.has_token(secret)

    report = await restore(server, archive, f"{query}&access=restore")

    assert [(row["Name"], row["Change"], row["GivesAccess"]) for row in report["Differences"]] == [
        (rotated.accessor_id, "added", True),
        (deleted.accessor_id, "added", True),
        (rotated.accessor_id, "removed", False),
    ]
    assert cluster.has_token(secret)
    assert f'gave back access: added token "{deleted.accessor_id}"' in caplog.text
    assert secret not in caplog.text
    assert await restore(server, archive) == {
        "Compared": True,
        "Differences": [],
        "LostFeatures": [],
    }


@pytest.mark.parametrize("query", ["&access=all", "&access", "&dry-run"])
async def test_an_unknown_choice_restores_nothing(cluster: Cluster, query: str) -> None:
    archive = await save(cluster.first)
    later = await create(cluster.first)
    assert (await restore(cluster.first, archive, query)).startswith("400 ")
    assert cluster.has_token(later.secret_id)


@pytest.mark.parametrize("query", ["", "&access=keep"])
async def test_a_token_that_is_deleted_during_a_restore_stays_deleted(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, query: str
) -> None:
    server = cluster.first
    leaked = await create(server)
    archive = await save(server)
    replace_state = server.raft.restore
    deletions = []

    async def after_the_comparison(*arguments: Any) -> None:
        deletions.append(asyncio.create_task(delete(server, leaked)))
        await asyncio.wait(deletions, timeout=0.1)
        await replace_state(*arguments)

    monkeypatch.setattr(server.raft, "restore", after_the_comparison)
    assert (await restore(server, archive, query))["Compared"]
    await deletions[0]
    assert not cluster.has_token(leaked.secret_id)


async def test_another_cluster_needs_no_choice(cluster: Cluster, tmp_path: Path) -> None:
    token = await create(cluster.first)
    async for new in started_primary(tmp_path / "new"):
        report = await restore(new.first, await save(cluster.first))
        assert new.has_token(token.secret_id)
    assert report == {"Compared": False, "Differences": [], "LostFeatures": []}


async def test_an_encrypted_snapshot_is_refused_with_the_remedy(cluster: Cluster) -> None:
    archive = await save(cluster.first)
    later = await create(cluster.first)
    for armored in (False, True):
        encrypted = pyrage.encrypt(
            archive, [pyrage.x25519.Identity.generate().to_public()], armored
        )
        assert "restore -decrypt-with" in await restore(cluster.first, encrypted)
    assert cluster.has_token(later.secret_id)
