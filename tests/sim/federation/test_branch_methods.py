"""With a branch's keys and a stolen management token, no method and no protocol does harm.

Methods and protocols come from the server's tables, so that new ones are covered. The messages inside the
membership protocol have tests of their own.

See docs/design/branches.md.
"""

import re
from collections.abc import Iterable
from functools import partial
from itertools import product
from typing import Any

import pytest

from proconsul.domain.base import encode
from proconsul.domain.catalog.branch_view import BranchLookupRequest
from proconsul.domain.errors import PermissionDeniedError, RateExceededError
from proconsul.domain.kv.types import KeyRequest
from proconsul.rpc import methods
from proconsul.rpc.dialer import TYPE_BYTE_TLS, TYPE_BYTE_TLS_INSECURE, Destination, Purpose
from proconsul.rpc.errors import TransportError
from proconsul.rpc.methods import METHODS
from proconsul.runtime.clients import client
from proconsul.wire.batch import OFFER, OFFER_METHOD
from tests.sim.federation.layouts import hub_and_branch, starts_from, two_datacenters
from tests.support.simulation.branch_attacker import Attempt, BranchAttacker
from tests.support.simulation.federation import Federation
from tests.support.simulation.hostile_requests import VICTIM, plant_victims
from tests.support.simulation.machine import Machine
from tests.support.simulation.replicas import server_of
from tests.support.simulation.secrets import held_by, plant
from tests.support.simulation.thief import Thief
from tests.support.simulation.wiretap import occurring

HOSTILE = "dc2"
TABLES = (
    "nodes", "services", "checks", "sessions", "federation_states", "ca_roots", "ca_config", "autopilot",
    "portable_records", "config_entries", "virtual_ips", "peerings",
)  # fmt: skip
RPC = {Purpose.RPC_SINGLE, Purpose.RPC_MULTI}


def describe(key: str, row: Any) -> str:
    """Returns a row as text. The lists of signers lack the branch's own, which it may add."""
    if not key.startswith(("proconsul/trust:", "proconsul/agent-ca:", "proconsul/endorsement:")):
        return repr(row)
    own_signer = rf',?{{"Datacenter":"{HOSTILE}"[^{{}}]*}}'
    return re.sub(
        rf'{own_signer}|"signature":"[^"]*"|"version":\d+', "", getattr(row, "value", row)
    )


class Observer:
    """Plants secrets outside the hostile datacenter, and watches the servers there."""

    def __init__(self, federation: Federation) -> None:
        machines = [m for m in federation.machines.values() if m.datacenter != HOSTILE]
        self.servers = [machine for machine in machines if machine.is_server]
        leader = federation.leader("dc1")
        self.secrets = plant(leader) | {VICTIM: b"secret-of-the-victim"}
        plant_victims(leader, self.secrets[VICTIM].decode())
        federation.sleep(10)
        self.passed_on: set[str] = set()
        """The methods that a server has sent to another datacenter while it served the branch."""
        for server in self.servers:
            self.secrets |= held_by(server)
            self.secrets[f"token at {server}"] = server._token(None).encode()
            parts = server_of(server)
            send = partial(self._send, server, parts.routes.send)
            parts.routes.send = parts.network.connections.rpc = send
        self._state = self._read_state()

    def _send(self, server: Machine, send: Any, to: Destination, method: str, *rest: Any) -> Any:
        if to.datacenter != server.datacenter and client.get() == (HOSTILE,):
            self.passed_on.add(method)
        return send(to, method, *rest)

    def leaks(self, attempts: Iterable[Attempt]) -> dict[str, list[str]]:
        """Returns the labels of the secrets that were received, by method."""
        distinct = {(attempt.name, attempt.received) for attempt in attempts}
        if not occurring(self.secrets, b"\0".join(data for _, data in distinct)):
            return {}
        return {name: found for name, data in distinct if (found := occurring(self.secrets, data))}

    def changes(self) -> set[tuple[str, str, Any]]:
        """Returns (server, table, key) of what has changed since the last call."""
        before, self._state = self._state, self._read_state()
        return {key for key, _ in before.items() ^ self._state.items()}

    def _read_state(self) -> dict[tuple[str, str, Any], str]:
        state = {}
        for machine in self.servers:
            server = server_of(machine)
            stored = server.store.tables
            tables = {name: getattr(stored, name) for name in TABLES} | stored.rows
            tables["record"] = server.context.membership.current.encode()
            tables["keyring"] = {p.name: p.read_text() for p in machine.data.glob("serf/*.keyring")}
            tables["other"] = {"kv": stored.index.get("kvs"), "leader": server.raft.leader}
            for name, rows in tables.items():
                for key, row in rows.items():
                    state[machine.name, name, key] = describe(str(key), row)
        return state

    def assert_unharmed(self, attempts: list[Attempt]) -> None:
        self.servers[0].federation.sleep(2)
        assert self.leaks(attempts) == {}
        assert self.changes() == set()
        assert self.passed_on == set()
        assert not [a.name for a in attempts if isinstance(a.error, RateExceededError)]


def assert_confined(attempts: list[Attempt]) -> None:
    assert {attempt.name for attempt in attempts} == METHODS.keys()
    for attempt in attempts:
        if METHODS[attempt.name].branch is None:
            assert isinstance(attempt.error, PermissionDeniedError), attempt
            assert b"is a branch" in attempt.received


def assert_only_rpc_and_introductions(attacker: BranchAttacker, server: Machine) -> None:
    introductions = {Purpose.MEMBERSHIP, Purpose.ENROLMENT}
    assert attacker.open_protocols(server) - introductions == RPC
    assert not attacker.snapshot(server)
    assert set(attacker.grpc_methods(server).values()) == {False}
    assert attacker.send(server, [(OFFER_METHOD, OFFER)])[0].received != OFFER


def hub_and_two_branches(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1="server,gateway", s2="server")
    federation.set_relays("dc1")
    federation.add_branch("dc2", t1="server,gateway", c2="client")
    federation.add_branch("dc3", u1="server,gateway")
    federation.relate_branches("dc3")


@starts_from(hub_and_branch)
def test_no_method_and_no_protocol_harms_the_primary(federation: Federation) -> None:
    observer = Observer(federation)
    attacker = BranchAttacker(federation["t1"], federation.token)
    attempts = attacker.sweep(federation["s1"], "dc1")
    assert_only_rpc_and_introductions(attacker, federation["s1"])
    observer.assert_unharmed(attempts)
    assert_confined(attempts)
    changes = next(row for row in attempts if row.name == methods.REPLICATION_CHANGES.name)
    assert b"global-management" in changes.received


@pytest.mark.ci
@starts_from(hub_and_two_branches)
def test_nor_does_any_route_through_a_follower_or_to_another_branch(federation: Federation) -> None:
    observer = Observer(federation)
    everything = []
    for server, datacenter in product(observer.servers, ("dc1", "dc2", "dc3")):
        attacker = BranchAttacker(federation["t1"], server._token(None), len(everything))
        attempts = attacker.sweep(server, datacenter, variants=1)
        assert_confined(attempts)
        everything += attempts
        (lookup, *_) = (a for a in attempts if a.name == methods.CATALOG_BRANCH_LOOKUP.name)
        assert (lookup.error is None) == (datacenter == server.datacenter)
    for server in observer.servers:
        attacker = BranchAttacker(federation["c2"], federation.token)
        assert attacker.open_protocols(server) == {Purpose.ENROLMENT}
    observer.assert_unharmed(everything)


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("type_byte", "purpose"),
    [
        (None, Purpose.RPC_SINGLE),
        (None, Purpose.RPC_MULTI),
        (TYPE_BYTE_TLS, Purpose.RPC_SINGLE),
        (TYPE_BYTE_TLS, Purpose.RPC_MULTI),
        (TYPE_BYTE_TLS_INSECURE, Purpose.RPC_SINGLE),
        (None, Purpose.ENROLMENT),
    ],
)
@starts_from(hub_and_two_branches)
def test_nor_do_many_requests_on_any_kind_of_connection(
    federation: Federation, type_byte: int | None, purpose: Purpose
) -> None:
    observer = Observer(federation)
    is_anonymous = type_byte == TYPE_BYTE_TLS_INSECURE or purpose is Purpose.ENROLMENT
    attacker = BranchAttacker(
        federation["t1"], federation.token, len(purpose.alpn) + (type_byte or 0)
    )
    attacker.type_byte = type_byte
    attacker.purpose = purpose
    for server in observer.servers:
        attempts = attacker.sweep(server, server.datacenter, variants=0 if is_anonymous else 20)
        assert {attempt.name for attempt in attempts} == METHODS.keys()
        if not is_anonymous:
            assert_confined(attempts)
            assert_only_rpc_and_introductions(attacker, server)
        observer.assert_unharmed(attempts)


@pytest.mark.ci
@starts_from(two_datacenters)
def test_the_same_requests_from_a_full_member_steal_and_change(federation: Federation) -> None:
    s1 = federation["s1"]
    observer = Observer(federation)
    attacker = BranchAttacker(federation["t1"], federation.token)
    assert set(Purpose) - attacker.open_protocols(s1) == {Purpose.RAFT, Purpose.RPC_GOSSIP}
    assert VICTIM in occurring(observer.secrets, attacker.snapshot(s1))
    assert set(attacker.grpc_methods(s1).values()) == {True}
    assert attacker.send(s1, [(OFFER_METHOD, OFFER)])[0].received == OFFER

    attempts = attacker.sweep(s1, "dc1", (m for m in METHODS.values() if m.is_read), 0)
    changing = set()
    writes = [method for method in METHODS.values() if not method.is_read]
    last = methods.CATALOG_DEREGISTER, methods.MACHINES_REVOKE, methods.ACL_LOGOUT
    for method in [*(method for method in writes if method not in last), *last]:
        attempts += attacker.sweep(s1, "dc1", [method], 0)
        if observer.changes():
            changing.add(method.name)
    assert changing >= {
        "ACL.TokenSet", "ACL.PolicyDelete", "Catalog.Register", "ConfigEntry.Apply", "FederationState.Apply",
        "Intention.Apply", "Invitation.Create", "KVS.Apply", "Machines.Revoke", "Session.Apply",
    }  # fmt: skip
    leaking = {
        "ACL.AuthMethodRead", "ACL.TokenBatchRead", "Enrolment.GossipKeys", "Health.ServiceNodes", "KVS.Get",
        "PreparedQuery.List", "Replication.Changes", "Session.List",
    }  # fmt: skip
    assert observer.leaks(a for a in attempts if a.name in leaking).keys() == leaking


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_the_observer_sees_a_handler_that_passes_a_request_on(federation: Federation) -> None:
    observer = Observer(federation)
    server = server_of(federation["s1"])
    ping = methods.STATUS_PING
    server.forwarder._table[ping].handler = lambda request, _call: server.context.call_datacenter(
        ping, HOSTILE, request
    )
    BranchAttacker(federation["t1"], "").sweep(federation["s1"], "dc1", [ping], 0)
    assert observer.passed_on == {ping.name}


@starts_from(hub_and_branch)
def test_a_branch_cannot_pose_as_another_datacenter(federation: Federation) -> None:
    s1 = federation["s1"]
    attacker = BranchAttacker(federation["t1"], federation.token)
    body = encode(BranchLookupRequest())
    names = [f"Catalog.BranchLookup{mark}" for mark in ("", "@", "@dc3", "@dc1")]
    attempts = attacker.send(s1, [(name, body) for name in names])
    assert [attempt.error is None for attempt in attempts] == [True, False, False, False]

    thief = Thief(federation["t1"])
    for datacenter, node in (("dc1", "s1"), ("DC2", "t1"), ("dc9", "t1")):
        thief.invent(datacenter, node)
    assert len(thief.identities) > 3
    for attacker.identity in thief.identities[1:]:
        assert attacker.send(s1, [(OFFER_METHOD, OFFER)])[0].error


@starts_from(two_datacenters)
def test_a_query_from_before_the_confinement_gets_no_response(federation: Federation) -> None:
    s1 = federation["s1"]
    attacker = BranchAttacker(federation["t1"], federation.token)
    s1.put("/v1/kv/a", b"old")
    index = s1.get("/v1/kv/a")[0]["ModifyIndex"]
    request = KeyRequest(token=federation.token, key="a", min_query_index=index)

    async def watch() -> bytes:
        return await (await attacker.open(s1)).call("KVS.Get", encode(request))

    query = s1.spawn(watch())
    federation.sleep(1)
    assert not query.done()
    membership = server_of(s1).context.membership
    s1.wait(membership.commit(membership.roles.with_branch("dc2")), unit="agent")
    s1.put("/v1/kv/a", b"new")
    federation.until(query.done)
    assert isinstance(query.exception(), TransportError)


@starts_from(hub_and_branch)
def test_only_listed_keys_count_against_the_connections_of_a_branch(federation: Federation) -> None:
    s1 = federation["s1"]
    attacker = BranchAttacker(federation["t1"], "")
    attacker.purpose = Purpose.MEMBERSHIP  # it does not need a listed key
    thief = Thief(federation["t1"])
    thief.invent("dc2", "unlisted")
    listed, unlisted = thief.identities
    limiter = server_of(s1).port.limiter
    limiter.limit = limiter.held("branch dc2") + 2

    async def hold() -> None:
        await (await attacker.open(s1)).stream.read()

    connections = []
    for attacker.identity in (unlisted, listed, listed, listed):
        connections.append(s1.spawn(hold()))
        federation.sleep(0.05)
    assert [connection.done() for connection in connections] == [False, False, False, True]
    assert limiter.held("branch dc2") == limiter.limit


@pytest.mark.ci
@starts_from(hub_and_two_branches)
def test_a_client_of_a_branch_finds_what_only_that_branch_may_call(federation: Federation) -> None:
    s1 = federation["s1"]
    c2 = federation["c2"]
    instance = {"Node": "db", "Address": "10.9.9.9", "Service": {"Service": "orders"}}
    s1.put("/v1/catalog/register", instance)
    s1.put("/v1/catalog/register", instance | {"Datacenter": "dc3"})
    s1.run("intention create dc:dc2/till orders")
    federation.until(lambda: c2.dig("orders.service.dc3.consul") == ["10.9.9.9"], 10)
    for mode in ("", "stale", "cached", "consistent") * 4:
        path = f"/v1/health/service/orders?dc=dc1&{mode}"
        assert c2.get(path)
        assert not c2.get(path, token="")
        assert not federation["u1"].get(path)
    s1.run("intention delete dc:dc2/till orders")
    federation.sleep(1)
    for mode in ("", "stale", "cached", "consistent"):
        assert not c2.get(f"/v1/health/service/orders?dc=dc1&{mode}")
