"""No two holders of a lock on a shared key run across a promotion (docs/design/replication.md)."""

import asyncio
from contextlib import suppress
from itertools import accumulate
from typing import Any
from unittest import mock

import pytest

from proconsul.client import ApiCall, AsyncClient, LockLostError
from proconsul.client.recipes.asynchronous import now
from proconsul.cluster.server_meta import ServerMeta
from proconsul.compat.releases import BASELINE
from tests.sim.federation.layouts import clients_in_both, starts_from, two_datacenters
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.shared_keys import await_keys, end_sharing, keys_at, share, write

KEY = "prices/job"


def share_prices(federation: Federation, **fields: Any) -> tuple[Machine, Machine]:
    s1 = federation["s1"]
    t1 = federation["t1"]
    write(s1, {"prices/apple": "3"})
    share(s1, **fields)
    await_keys(t1, keys_at(s1))
    return s1, t1


def new_session(machine: Machine, **fields: Any) -> str:
    return machine.put("/v1/session/create", {"NodeChecks": [], **fields})["ID"]


def acquires(machine: Machine, session: str, key: str = KEY) -> bool:
    return machine.put(f"/v1/kv/{key}?acquire={session}", b"1") is True


def promote(federation: Federation, *, force: bool = False) -> str:
    output = federation.promote("dc2", force=force)
    federation.until(lambda: federation["t1"].put("/v1/kv/prices/apple", b"4"), 5)
    return output


@starts_from(two_datacenters)
def test_a_new_primary_refuses_locks_on_shared_keys_for_a_minute(federation: Federation) -> None:
    s1, t1 = share_prices(federation)
    holder = new_session(s1, Behavior="delete")
    bystander = new_session(s1)
    assert acquires(s1, holder)
    assert acquires(s1, bystander, "own")
    session = new_session(t1)

    output = promote(federation)
    assert not acquires(t1, session)
    assert "refuses new ones for 60 s" in output
    lock = [{"KV": {"Verb": "lock", "Key": KEY, "Session": session}}]
    assert b"due to lock delay" in t1.http("PUT", "/v1/txn", lock).body
    assert acquires(t1, session, "own")

    federation.until(lambda: s1.http("PUT", f"/v1/session/renew/{holder}").status == 404, 5)
    assert s1.put(f"/v1/session/renew/{bystander}")
    assert KEY in keys_at(s1)

    federation.sleep(50)
    assert not acquires(t1, session)
    federation.until(lambda: acquires(t1, session), 12)
    t1.restart()
    federation.until(lambda: t1.put("/v1/kv/own"))
    assert acquires(t1, session, "prices/other")


@pytest.mark.ci
@starts_from(two_datacenters)
def test_no_restart_clock_or_edit_shortens_the_delay(federation: Federation) -> None:
    s1, t1 = share_prices(federation)
    session = new_session(t1)
    s1.power_off()
    assert "Stop the holders" in promote(federation, force=True)
    end_sharing(t1)
    t1.power_off()
    t1.clock_offset_s = 120
    t1.power_on()
    federation.until(lambda: t1.put("/v1/kv/own"))
    assert not acquires(t1, session)
    federation.until(lambda: acquires(t1, session), 60)


@pytest.mark.nightly
@starts_from(two_datacenters)
def test_the_delay_outlasts_a_change_of_the_leader(federation: Federation) -> None:
    federation.add_datacenter("dc2", t2="server", t3="server")
    _, t1 = share_prices(federation)
    session = new_session(t1)
    promote(federation)
    leader = federation.leader("dc2")
    t1.run("operator raft transfer-leader")
    federation.until(lambda: federation.leader("dc2") is not leader)
    assert not acquires(t1, session)
    federation.until(lambda: acquires(t1, session), 65)


@pytest.mark.ci
@starts_from(two_datacenters)
def test_a_primary_without_a_copy_delays_the_locks_too(federation: Federation) -> None:
    t1 = federation["t1"]
    share(federation["s1"], Datacenters=None, AllBranches=True)
    session = new_session(t1)
    promote(federation)
    assert not acquires(t1, session)
    federation.until(lambda: acquires(t1, session), 65)


@pytest.mark.ci
@starts_from(two_datacenters)
def test_held_locks_stop_a_planned_promotion_among_older_servers(federation: Federation) -> None:
    s1, _ = share_prices(federation)
    with mock.patch.object(ServerMeta, "has", lambda _server, needed: BASELINE.has(needed)):
        s1.run("federation promote -dry-run dc2")
        assert acquires(s1, new_session(s1))
        assert not (result := s1.try_run("federation promote dc2"))
        assert "upgrade s1.dc1, t1.dc2" in result.output
        assert "upgrade t1.dc2" in s1.run("federation promote -force -dry-run dc2")


class Worker(AsyncClient):
    """Holds the lock until it is lost, and notes when that begins and ends."""

    def __init__(self, machine: Machine, changes: list[tuple[float, int]]) -> None:
        super().__init__("127.0.0.1:8500", token=machine.token, keep_alive=False)
        self.requests = 0
        self._changes = changes

    async def send(self, call: ApiCall[Any]) -> Any:
        self.requests += 1
        return await super().send(call)

    async def work(self, limit: int) -> None:
        with suppress(LockLostError):
            async with self.lock(KEY, limit=limit):
                self._changes.append((now(), 1))
                try:
                    await asyncio.Future()
                finally:
                    self._changes.append((now(), -1))


@pytest.mark.nightly
@pytest.mark.parametrize("force", [False, True])
@pytest.mark.parametrize("limit", [1, 2])
@starts_from(clients_in_both)
def test_holders_that_are_cut_off_end_before_their_successors_begin(
    federation: Federation, monkeypatch: pytest.MonkeyPatch, limit: int, force: bool
) -> None:
    monkeypatch.setattr("proconsul.client.asynchronous.monotonic", now)
    s1, t1 = share_prices(federation)
    c1 = federation["c1"]
    changes: list[tuple[float, int]] = []
    for _ in range(limit):
        _ = c1.spawn(Worker(c1, changes).work(limit))
    federation.until(lambda: len(changes) == limit)
    federation.cut([c1], [s1])
    federation.cut([s1], [c1])
    if force:
        s1.power_off()
    promote(federation, force=force)
    successor = Worker(t1, changes)
    _ = t1.spawn(successor.work(limit))
    federation.until(lambda: len(changes) == 2 * limit + 1)
    assert max(accumulate(change for _, change in changes)) == limit
    assert successor.requests < 200
