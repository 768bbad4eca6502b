"""Real servers remember other datacenters and their services, with ACLs in default deny."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from proconsul.domain.acl.types import ACLLink, ACLPolicy, ACLToken
from proconsul.domain.catalog.types import NodeService
from proconsul.domain.diagnosis.history import HistoryRequest
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.federation import history as h
from proconsul.federation.status.history import recorder, service_names
from proconsul.federation.status.history.files import HistoryFile
from proconsul.federation.transport import links
from proconsul.rpc import methods
from tests.support.promotion_support import MASTER, Federation, federation
from tests.support.waiting import until

LAST_KNOWN = methods.FEDERATION_LAST_KNOWN


@pytest.fixture(autouse=True)
def _short_intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("POLL_S", "QUIET_S", "FAILING_INTERVAL_S"):
        monkeypatch.setattr(links, name, 0.05)
    monkeypatch.setattr(recorder, "SAMPLE_S", 0.05)
    monkeypatch.setattr(service_names, "EXCHANGE_S", 0.05)


async def last_known(running: Federation, requested: str, token: str = MASTER) -> h.LastKnown:
    request = h.LastKnownRequest(token=token, about="dc3")
    return await running.servers[requested].call(LAST_KNOWN, request)


async def token_for(running: Federation, name: str, rules: str, *places: str, **fields: Any) -> str:
    policy = ACLPolicy(name=name, rules=rules, datacenters=[*places])
    stored = await running.rpc("dc1", methods.ACL_POLICY_SET, policy=policy)
    token = ACLToken(policies=[ACLLink(stored.id)], **fields)
    return str((await running.rpc("dc1", methods.ACL_TOKEN_SET, acl_token=token)).secret_id)


async def is_saved(path: Path, text: str) -> None:
    await until(lambda: path.exists() and text in path.read_text())


async def test_the_services_of_a_lost_datacenter_are_filtered_as_it_would(tmp_path: Path) -> None:
    async with federation(tmp_path, 3) as running:
        running.replication_tokens["dc1"] = ""
        for name in ("api", "api-sidecar-proxy", "vault"):
            service = NodeService(id=name, service=name)
            await running.rpc(
                "dc3", methods.CATALOG_REGISTER, node="n", address="10.0.0.1", service=service
            )
        for name in ("dc1", "dc2"):
            await is_saved(tmp_path / name / "history/services.json", r"consul\nvault")
        await running.stop("dc3")
        await running.restart("dc1")
        for name in ("dc1", "dc2"):
            assert (await last_known(running, name)).services == ["api", "consul", "vault"]
        everything = 'service_prefix "" { policy = "read" }'
        for token, visible in (
            ("", []),
            (
                await token_for(running, "there", 'service "api" { policy = "read" }', "dc3"),
                ["api"],
            ),
            (await token_for(running, "here", everything, "dc1"), []),
            (await token_for(running, "local", everything, local=True), []),
        ):
            assert (await last_known(running, "dc1", token)).services == visible
            with pytest.raises(PermissionDeniedError):
                await running.servers["dc1"].call(
                    methods.FEDERATION_SERVICE_NAMES, h.NameExchange(token)
                )


@pytest.mark.ci
async def test_the_last_contact_and_a_promotion_survive_a_restart_and_idle_servers_write_nothing(
    tmp_path: Path,
) -> None:
    events = tmp_path / "dc1/history/events.json"
    async with federation(tmp_path) as running:
        await is_saved(events, '"dc2"')
        await is_saved(events.with_name("services.json"), "consul")
        written = {path: path.stat().st_mtime_ns for path in events.parent.glob("*.json")}
        await asyncio.sleep(0.3)
        assert written == {path: path.stat().st_mtime_ns for path in written}
        assert not running.servers["dc1"].store.metadata.has_records()
        await running.promote("dc2")
        await running.agree_on("dc2")
        await running.stop("dc2")
        everything = h.LastKnownRequest(token=MASTER)
        while not (before := await running.servers["dc1"].call(LAST_KNOWN, everything)).silent:  # noqa: ASYNC110 - it polls
            await asyncio.sleep(0.05)
        await is_saved(events, str(before.last_seen["dc2"]))
        await running.restart("dc1")
        server = running.servers["dc1"]
        assert (await server.call(LAST_KNOWN, everything)).last_seen == before.last_seen
        report = await server.call(methods.FEDERATION_FINDING_HISTORY, HistoryRequest(token=MASTER))
    reasons = [entry.reason for entry in report.sites[0].entries]
    assert "dc2 replaced dc1 as the primary (planned)" in reasons


@pytest.mark.nightly
async def test_an_idle_exchange_sends_one_digest_and_still_notices_a_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    digests = []
    respond = service_names.ServiceNames.respond

    async def counted(names: Any, request: h.NameExchange, call: Any) -> h.NameUpdates:
        response = await respond(names, request, call)
        digests.append(len(request.digests) + len(response.digests))
        return response

    monkeypatch.setattr(service_names.ServiceNames, "respond", counted)
    async with federation(tmp_path, 3) as running:
        await until(lambda: digests[-10:] == [1] * 10)
        service = NodeService(id="late", service="late")
        await running.rpc(
            "dc3", methods.CATALOG_REGISTER, node="n", address="10.0.0.1", service=service
        )
        await is_saved(tmp_path / "dc2/history/services.json", "late")


async def test_a_failed_write_is_only_logged(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "history").touch()
    unwritable = HistoryFile(tmp_path, recorder.FILE, recorder.Saved)
    unwritable.is_outdated = True
    for _ in range(3):
        await unwritable.save(recorder.Saved())
    assert unwritable.is_outdated
    assert [record.levelname for record in caplog.records] == ["WARNING"]


def test_a_long_list_is_cut_off_between_two_names() -> None:
    names = {f"dienst-ü-{number:05}" for number in range(20_000)}
    lines = service_names.name_list([*names, "a\nforged"], default_allow=False).lines
    assert 0 < len(lines.encode()) <= service_names.LIST_BYTES_MAX
    assert set(lines.splitlines()) < names
