"""The ACME routine on real servers. The tests take the CA's part, and complete each order by hand."""

import asyncio
import time
from collections.abc import AsyncIterator
from copy import replace
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from proconsul.app.server import Server
from proconsul.compat.releases import CONSUL_1_16, UNGUARDED, Release
from proconsul.compat.servers import ServerRelease, ServerSet
from proconsul.domain.base import encode
from proconsul.domain.mesh.config_entries.acme_certificate import AcmeIssuance
from proconsul.domain.mesh.config_entries.entry import ConfigEntry
from proconsul.domain.mesh.edge.issued import issued_entry
from proconsul.domain.operator.types import SnapshotOp, SnapshotRequest
from proconsul.federation.primary.removal import exposures
from proconsul.mesh.edge.acme import renewer, schedule
from proconsul.mesh.edge.acme.accounts import ACME_ACCOUNT
from proconsul.mesh.edge.acme.client import AcmeClient
from proconsul.mesh.edge.acme.schedule import OrderError
from proconsul.pki.agent_ca import new_key
from proconsul.telemetry.metrics import Metrics
from proconsul.util.clock import parse_rfc3339
from tests.support import server_support
from tests.support.promotion_support import MASTER, federation
from tests.support.single_server import call, error_of, leading_server, new_token
from tests.support.waiting import until
from tests.unit.mesh.edge.acme_support import DAY_S, acme_entry, self_signed

pytestmark = pytest.mark.deadline(60)


class Order(NamedTuple):
    hostnames: list[str]
    key_pem: str
    thumbprint: str
    response: asyncio.Future[str]
    replaced_pem: str

    def issue(self) -> None:
        self.response.set_result(self_signed(self.key_pem, self.hostnames))


Orders = asyncio.Queue[Order]


@pytest.fixture(autouse=True)
def orders(monkeypatch: pytest.MonkeyPatch) -> Orders:
    queue = Orders()

    async def order(client: AcmeClient, key_pem: str, replaced_pem: str) -> str:
        response = asyncio.Future[str]()
        queue.put_nowait(
            Order(client._entry.hostnames, key_pem, client.thumbprint, response, replaced_pem)
        )
        return await response

    monkeypatch.setattr(AcmeClient, "order", order)
    monkeypatch.setattr(renewer, "PROPAGATION_S", 0)
    monkeypatch.setattr(schedule, "RETRY_S_MIN", 3600)
    return queue


@pytest.fixture
async def server() -> AsyncIterator[Server]:
    async with leading_server() as leader:
        yield leader


def _issuance(server: Server, name: str = "shop") -> AcmeIssuance:
    entry = server.store.config_entries.find("acme-certificate", name)
    return (entry and entry.issuance) or AcmeIssuance()


def _held(server: Server, name: str = "shop") -> Any:
    return server.store.config_entries.find("inline-certificate", name)


def _account_keys(server: Server) -> list[str]:
    return [row.key_pem for row in server.store.metadata.all(ACME_ACCOUNT).value]


def _aged(days: int) -> Any:
    key = new_key()
    return issued_entry(acme_entry(), self_signed(key, begins_s=time.time() - days * DAY_S), key)


async def _write(server: Server, entry: ConfigEntry) -> None:
    await call(server, "ConfigEntry.Apply", entry=entry, datacenter=server.context.datacenter)


async def _obtain(server: Server, orders: Orders, name: str = "shop") -> Order:
    await _write(server, acme_entry(name))
    order = await orders.get()
    assert order.hostnames == [f"{name}.test"]
    order.issue()
    await until(lambda: _issuance(server, name).renew_at and not _issuance(server, name).attempts)
    assert _held(server, name).private_key == order.key_pem
    return order


async def test_a_reader_gets_no_key_and_cannot_order(server: Server, orders: Orders) -> None:
    order = await _obtain(server, orders)
    reader = await new_token(server, 'operator = "read"\nacl = "read"\nmesh = "read"')

    async def shown(token: str) -> str:
        kinds = ("acme-certificate", "inline-certificate")
        lists = [await call(server, "ConfigEntry.List", kind=kind, token=token) for kind in kinds]
        return b"".join(map(encode, lists)).decode("latin-1")

    assert order.thumbprint in await shown(reader)
    assert "PRIVATE KEY" not in await shown(reader)
    assert order.key_pem in await shown(MASTER)
    assert _account_keys(server)[0] not in await shown(MASTER)
    owner = await new_token(server, 'mesh = "read"\nservice "shop" { policy = "write" }')
    for method in ("ConfigEntry.Apply", "ConfigEntry.Delete"):
        assert "Permission denied" in await error_of(
            server, method, entry=acme_entry(), token=owner
        )


async def test_a_request_cannot_set_the_thumbprint(server: Server, orders: Orders) -> None:
    forged = acme_entry(Issuance={"Thumbprint": "of-another-account"})
    assert forged.replacing(None).issuance is None
    await _obtain(server, orders)
    before = server.store.config_entries.all().index
    await _write(server, forged)
    assert server.store.config_entries.all().index == before


async def test_the_certificate_and_the_account_go_with_the_entry(
    server: Server, orders: Orders
) -> None:
    await _obtain(server, orders)
    await _write(server, acme_entry(Hostnames=["www.test"]))
    in_flight = await orders.get()
    await call(server, "ConfigEntry.Delete", entry=acme_entry())
    await until(lambda: in_flight.response.cancelled() and not _account_keys(server))
    assert _held(server) is None


async def test_an_operators_certificate_is_neither_replaced_nor_deleted(
    server: Server, orders: Orders
) -> None:
    await _write(server, acme_entry())
    in_flight = await orders.get()
    own = replace(_aged(80), meta=_aged(1).meta)  # as if it was edited after `config read`
    await _write(server, own)
    in_flight.issue()
    await until(lambda: _issuance(server).last_error == schedule.NAME_TAKEN)
    await call(server, "ConfigEntry.Delete", entry=acme_entry())
    assert _held(server).private_key == own.private_key


async def test_a_failed_renewal_keeps_the_certificate_and_delays_no_other(
    server: Server, orders: Orders
) -> None:
    await _write(server, old := _aged(61))
    await _write(server, acme_entry())
    hanging = await orders.get()
    assert hanging.replaced_pem == old.certificate
    await _obtain(server, orders, "blog")
    hanging.response.set_result(self_signed(new_key()))
    await until(lambda: "for another key" in _issuance(server).last_error)
    assert _held(server).certificate == old.certificate
    # The CA has issued it, and issues only five in a week.
    assert schedule.due_in_s(_issuance(server), time.time()) > DAY_S
    due = 'acme_certificate_due{name="shop"} '
    await until(lambda: f"{due}1" in server.context.metrics.prometheus())
    await _obtain(server, orders)
    assert not _issuance(server).last_error
    await until(lambda: f"{due}0" in server.context.metrics.prometheus())


async def test_an_older_server_in_a_secondary_stops_no_renewal(
    server: Server, orders: Orders, monkeypatch: pytest.MonkeyPatch
) -> None:
    await _obtain(server, orders)
    older = [ServerSet("dc2", [ServerRelease("s2", Release("older", UNGUARDED))])]
    monkeypatch.setattr(server.context.replicas, "_our_secondaries", lambda: older)
    assert "s2" in await error_of(server, "ConfigEntry.Apply", entry=acme_entry("blog"))
    await _write(server, _aged(61))
    order = await asyncio.wait_for(orders.get(), 20)
    order.issue()
    await until(lambda: _held(server).private_key == order.key_pem)


@pytest.mark.ci
async def test_the_account_is_among_the_secrets_of_a_stolen_server(server: Server) -> None:
    await _write(server, acme_entry())
    assert "Change Email" in str([*exposures._shared_secrets(server.context, of_server=True)])


@pytest.mark.ci
async def test_a_hostname_has_one_account(server: Server) -> None:
    await _write(server, acme_entry())
    await _write(server, acme_entry(Email="ops@shop.test"))
    other = acme_entry("blog", Hostnames=["shop.test"])
    assert "another Directory or Email" in await error_of(server, "ConfigEntry.Apply", entry=other)
    await _write(server, replace(other, email="ops@shop.test"))


@pytest.mark.ci
async def test_the_ca_can_advance_a_renewal(
    server: Server, orders: Orders, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(renewer, "SUGGESTION_S", 0.05)
    monkeypatch.setattr(renewer, "RECHECK_S", 0.05)
    monkeypatch.setattr(AcmeClient, "suggested_renewal", lambda *_: asyncio.sleep(0, 1.0))
    await _write(server, _aged(1))
    await _write(server, acme_entry())
    assert (await orders.get()).hostnames == ["shop.test"]


@pytest.mark.ci
@pytest.mark.parametrize("has_failed", [False, True])
async def test_a_restarted_leader_has_the_account_and_the_backoff(
    tmp_path: Path, orders: Orders, has_failed: bool
) -> None:
    async with federation(tmp_path, 1) as running:
        await _write(running.servers["dc1"], acme_entry())
        first = await orders.get()
        if has_failed:
            first.response.set_exception(OrderError("refused"))
            await until(lambda: _issuance(running.servers["dc1"]).last_error)
        before = _issuance(running.servers["dc1"])
        await running.restart("dc1")
        server = running.servers["dc1"]
        await _obtain(server, orders, "blog")
        assert _issuance(server) == before
        assert (await _obtain(server, orders)).thumbprint == first.thumbprint


@pytest.mark.ci
async def test_a_new_primary_keeps_the_certificate_and_replaces_the_account(
    tmp_path: Path, orders: Orders
) -> None:
    async with federation(tmp_path) as running:
        dc1, dc2 = running.servers.values()
        first = await _obtain(dc1, orders)
        await until(lambda: _issuance(dc2) == _issuance(dc1))
        assert _account_keys(dc1)
        assert not _account_keys(dc2)
        await running.promote("dc2")
        await running.agree_on("dc2")
        second = await _obtain(dc2, orders, "blog")
        assert second.thumbprint != first.thumbprint
        await until(lambda: _issuance(dc1).thumbprint == second.thumbprint)
        await until(lambda: not _account_keys(dc1))
        assert _held(dc1).private_key == _held(dc2).private_key == first.key_pem


@pytest.mark.ci
async def test_a_restored_certificate_is_renewed_with_the_restored_account(
    server: Server, orders: Orders, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def body(*chunks: bytes) -> AsyncIterator[bytes]:
        for chunk in chunks:
            yield chunk

    first = await _obtain(server, orders)
    _, archive = await server.snapshots.snapshot(SnapshotRequest(token=MASTER), body())
    saved = [chunk async for chunk in archive]
    await call(server, "ConfigEntry.Delete", entry=acme_entry())
    await until(lambda: not _account_keys(server))
    monkeypatch.setattr(renewer.Renewer, "_now", lambda _: time.time() + 70 * DAY_S)
    await server.snapshots.snapshot(
        SnapshotRequest(token=MASTER, op=SnapshotOp.RESTORE, restores_access=True), body(*saved)
    )
    assert (await orders.get()).thumbprint == first.thumbprint
    assert _held(server).private_key == first.key_pem


@pytest.mark.ci
@pytest.mark.parametrize("release", [CONSUL_1_16])
async def test_the_kind_is_refused_beside_a_server_that_would_not_renew(
    server: Server, release: Release, monkeypatch: pytest.MonkeyPatch
) -> None:
    servers = ServerSet("dc1", [ServerRelease("s2", release)])
    monkeypatch.setattr(server.context, "raft_servers", lambda: servers)
    assert "entries are refused" in await error_of(server, "ConfigEntry.Apply", entry=acme_entry())


@pytest.mark.nightly
async def test_another_leader_repeats_an_abandoned_order_after_the_backoff(
    tmp_path: Path, orders: Orders, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(schedule, "RETRY_S_MIN", 10)
    servers = [
        Server(server_support.server_config(name, tmp_path / name, bootstrap_expect=3), Metrics())
        for name in ("s1", "s2", "s3")
    ]
    async with server_support.running(*servers):
        await until(lambda: any(server.ready_for_consistent_reads for server in servers))
        await _write(servers[0], acme_entry())
        abandoned = await orders.get()
        follower, _, leader = sorted(servers, key=lambda server: server.context.is_leader)
        backoff_ends = parse_rfc3339(_issuance(leader).next_attempt)
        await leader.aclose()
        repeated = await orders.get()
        assert time.time() >= backoff_ends > 0
        assert abandoned.response.cancelled()
        assert repeated.thumbprint == abandoned.thumbprint
        repeated.issue()
        await until(lambda: _held(follower))
