"""The record travels as changes over connections that stay, and these keep no permission."""

from contextlib import suppress
from copy import replace

import pytest

from proconsul.domain.federation.membership import Membership, Row
from proconsul.domain.federation.membership_rows import Revocation, Revoked
from proconsul.federation.membership.branch_border import BYTES_BURST, EXCHANGE_BYTES
from proconsul.federation.membership.connection import ExchangeConnection
from proconsul.federation.membership.exchange import INTERVAL_S, MembershipExchange
from proconsul.federation.membership.protocol import UPDATE_BYTES_MAX, Hello, Update
from proconsul.util.errors import ProconsulError
from tests.sim.federation.layouts import hub_and_branch, starts_from, two_datacenters
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.record_costs import (
    await_stored,
    enrol,
    list_machines,
    measured,
    record_of,
)

FIRST = Revocation(Revoked.KEY, "first")
SECOND = Revocation(Revoked.KEY, "second")


def hub_and_spokes(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1="server", gw1="gateway")
    federation.set_relays("dc1")
    for n in range(2, 6):
        federation.add_spoke(f"dc{n}", **{f"s{n}": "server,gateway"})
    federation.sleep(15)


def commit(server: Machine, row: Row) -> None:
    server.wait(server.agent.core.server.context.membership.commit(row), unit="agent")


def open_connection(caller: Machine) -> ExchangeConnection:
    exchange = caller.agent.core.server.federation_parts.membership_exchange
    (to,) = exchange._selection.all_remote()
    return caller.wait(exchange._connect(to, stays=True), unit="agent")


def send(caller: Machine, connection: ExchangeConnection, *rows: Row) -> bool:
    """Sends an update without any check of its own, and returns True if the peer responds."""

    async def attempt() -> bool:
        with suppress(ProconsulError):
            await connection._session.send(
                Update(connection.synced.root, Membership.of(*rows).encode())
            )
            return bool(await connection._session.receive(Update, UPDATE_BYTES_MAX))
        return False

    return caller.wait(attempt(), unit="agent")


@pytest.mark.parametrize("event", ["nothing", "revocation", "removal", "confinement"])
@starts_from(two_datacenters)
def test_an_open_connection_loses_its_permissions(
    federation: Federation, monkeypatch: pytest.MonkeyPatch, event: str
) -> None:
    s1, t1 = federation.machines.values()
    connection = open_connection(t1)
    record = record_of(s1)
    rows: dict[str, Row] = {
        "nothing": FIRST,
        "revocation": Revocation(Revoked.KEY, record.members("dc2")[0].key_id),
        "removal": record.roles.with_removal("dc2", removed=True),
        "confinement": record.roles.with_branch("dc2"),
    }
    monkeypatch.setattr(MembershipExchange, "_close_refused", lambda _: None)
    commit(s1, rows[event])
    assert send(t1, connection, SECOND) == (event == "nothing")
    assert (SECOND.id in record_of(s1).revocations) == (event == "nothing")


@starts_from(two_datacenters)
def test_a_revocation_closes_an_idle_connection_and_ends_the_pushes(federation: Federation) -> None:
    s1, t1 = federation.machines.values()
    connection = open_connection(t1)
    commit(s1, FIRST)
    federation.until(lambda: FIRST.id in record_of(t1).revocations, 10)
    commit(s1, Revocation(Revoked.KEY, record_of(s1).members("dc2")[0].key_id))
    commit(s1, SECOND)
    with pytest.raises(ProconsulError):
        t1.wait(connection.stream.read_exactly(1), 1, unit="agent")
    federation.sleep(2)
    assert SECOND.id not in record_of(t1).revocations


@pytest.mark.nightly
@starts_from(hub_and_branch)
def test_the_heartbeats_of_a_branch_count_towards_its_rate(federation: Federation) -> None:
    t1 = federation["t1"]
    federation.sleep(10)
    connection = open_connection(t1)

    async def flood() -> None:
        count = 2 * BYTES_BURST // EXCHANGE_BYTES
        for _ in range(count):
            await connection._session.send(Update(connection.synced.root))
        for _ in range(count):
            await connection._session.receive(Update, UPDATE_BYTES_MAX)

    assert send(t1, connection)
    with pytest.raises(ProconsulError):
        t1.wait(flood(), unit="agent")


@pytest.mark.ci
@starts_from(two_datacenters)
def test_an_enrolment_sends_only_its_own_rows(federation: Federation) -> None:
    list_machines(federation["s1"], 50)
    await_stored(federation)
    federation.sleep(10)
    costs = enrol(federation, "dc1")
    assert costs.exchanges.total() - costs.heartbeats.total() == 1
    assert costs.dials.total() == 0
    assert costs.record_bytes.total() < 3000


@pytest.mark.nightly
@starts_from(hub_and_spokes)
def test_spokes_cost_one_exchange_for_an_enrolment_and_little_while_idle(
    federation: Federation,
) -> None:
    costs = enrol(federation, "dc3")
    assert costs.exchanges.total() - costs.heartbeats.total() == 4
    with measured() as idle:
        federation.sleep(2 * INTERVAL_S)
    assert idle.dials.total() == 0
    assert 0 < idle.record_bytes["s5"] < 300


@pytest.mark.nightly
@starts_from(hub_and_spokes)
def test_revocations_reach_all_spokes_while_the_servers_of_the_hub_are_down(
    federation: Federation,
) -> None:
    spokes = [federation[f"s{n}"] for n in (3, 4, 5)]
    federation["s1"].power_off()
    federation["s2"].power_off()
    commit(spokes[-1], FIRST)  # Nobody has noticed the failures yet.
    federation.until(lambda: all(FIRST.id in record_of(spoke).revocations for spoke in spokes), 20)
    commit(spokes[-1], SECOND)
    federation.until(lambda: all(SECOND.id in record_of(spoke).revocations for spoke in spokes), 3)


@pytest.mark.nightly
@starts_from(hub_and_spokes)
def test_a_site_that_is_off_is_rarely_dialled_and_delays_nothing(federation: Federation) -> None:
    s1 = federation["s1"]
    ship = federation["s5"]
    s1.run("federation site -often-offline dc5")
    ship.power_off()
    federation.sleep(200)
    with measured() as costs:
        commit(s1, FIRST)
        federation.until(lambda: FIRST.id in record_of(federation["s4"]).revocations, 1)
        federation.sleep(60)
    assert costs.dials.total() <= 1
    exchange = s1.agent.core.server.federation_parts.membership_exchange
    errors = s1.wait(exchange.spread(), 1, unit="agent")
    assert [name for name, error in errors.items() if error] == ["dc5"]
    ship.power_on()
    federation.sleep(20)
    assert FIRST.id in record_of(ship).revocations


@pytest.mark.ci
@starts_from(two_datacenters)
def test_a_partner_that_does_not_stay_gets_a_connection_for_each_exchange(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    s1, t1 = federation.machines.values()
    exchange = t1.agent.core.server.federation_parts.membership_exchange
    greet = exchange._gate.greet

    async def greet_as_before(session: object, own: Hello, peer: object) -> Hello:
        theirs = await greet(session, replace(own, stays=False), peer)
        return replace(theirs, stays=False)

    async def disconnect() -> None:
        exchange.renew("dc1")
        for connection in exchange._callers:
            connection.stream.abort()

    monkeypatch.setattr(exchange._gate, "greet", greet_as_before)
    t1.wait(disconnect(), unit="agent")
    federation.sleep(10)
    for source, target, row in ((s1, t1, FIRST), (t1, s1, SECOND)):
        with measured() as costs:
            commit(source, row)
            federation.sleep(2)
        assert row.id in record_of(target).revocations
        assert costs.dials[source.name] == costs.exchanges[source.name] == 1
