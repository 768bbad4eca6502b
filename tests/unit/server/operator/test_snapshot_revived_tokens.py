"""`PUT /v1/snapshot` on real servers names the deleted tokens that work again."""

from __future__ import annotations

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
    return json.loads(response.body) if response.status == 200 else response.body.decode()


@pytest.mark.parametrize("query", ["", "&force"])
async def test_exactly_the_tokens_that_work_again_are_named(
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

    report = await restore(server, archive, query)

    assert sorted(report["RevivedTokens"], key=lambda row: row["Local"]) == [
        {"AccessorID": deleted.accessor_id, "Description": "leaked <hidden>", "Local": False},
        {"AccessorID": rotated.accessor_id, "Description": "rotated", "Local": True},
    ]
    assert f"revived a deleted token: accessor={deleted.accessor_id}" in caplog.text
    assert secret not in caplog.text
    assert await restore(server, archive) == {
        "TokensCompared": True,
        "RevivedTokens": [],
        "LostFeatures": [],
    }


async def test_a_new_cluster_cannot_tell(cluster: Cluster, tmp_path: Path) -> None:
    await create(cluster.first)
    async for new in started_primary(tmp_path / "new"):
        report = await restore(new.first, await save(cluster.first))
    assert report == {"TokensCompared": False, "RevivedTokens": [], "LostFeatures": []}


async def test_an_encrypted_snapshot_is_refused_with_the_remedy(cluster: Cluster) -> None:
    archive = await save(cluster.first)
    later = await create(cluster.first)
    for armored in (False, True):
        encrypted = pyrage.encrypt(
            archive, [pyrage.x25519.Identity.generate().to_public()], armored
        )
        assert "restore -decrypt-with" in await restore(cluster.first, encrypted)
    assert cluster.has_token(later.secret_id)
