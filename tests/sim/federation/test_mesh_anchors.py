"""Removal, confinement and revocation end the calls of the culprit, and no others (docs/design/envoy.md)."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from copy import replace
from unittest.mock import Mock

import pytest

from proconsul.domain.federation.exclusions import marker_of
from proconsul.domain.mesh.ca.types import CASignRequest, Requester
from proconsul.mesh.envoy.names import datacenter_hint, source_hint
from proconsul.mesh.proxycfg import fetch
from proconsul.mesh.proxycfg.queries import ProxyQueries, ProxyQuery
from proconsul.net import tcp
from proconsul.pki.agent_ca import new_key
from proconsul.pki.ca import authority_request, holder_of
from proconsul.pki.certificates import load_certificate, load_key
from proconsul.rpc import methods
from proconsul.util.address import Address
from proconsul.util.errors import ProconsulError
from tests.sim.federation.layouts import (
    clients_in_both,
    hub_and_branch,
    starts_from,
    two_datacenters,
)
from tests.support.mesh_signers import Signer
from tests.support.simulation.federation import Federation
from tests.support.simulation.forger import HeldCall, stolen_leaf, stolen_signer
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import AddedService, Service
from tests.support.simulation.thief import Thief

ENDED_S = 5
RENEWED_S = 50
PAYMENTS = source_hint("payments")


def deploy(caller: Machine, callee: Machine, source: str = "payments") -> tuple[Service, Service]:
    db = AddedService(callee, "db")
    payments = AddedService(caller, "payments", [db.label])
    caller.federation.server().run(f"intention create {source} db")
    caller.federation.until(lambda: payments.calls(db))
    return payments, db


def rotate(server: Machine) -> None:
    path = "/v1/connect/ca/configuration"
    config = server.get(path)["Config"] | {"PrivateKey": new_key(), "RootCert": ""}
    server.put(path, {"Provider": "consul", "Config": config})


@contextmanager
def without_failures(caller: Service, callee: Service) -> Iterator[None]:
    results = []

    async def call_forever() -> None:
        while True:
            results.append(await caller.call(callee))
            await asyncio.sleep(1)

    task = caller.machine.spawn(call_forever())
    yield
    task.cancel()
    assert results
    assert all(results), results


def spare_intermediate(victim: Machine, via: Machine, **claims: Requester) -> Signer | None:
    """Asks the primary for another intermediate with a server's key and the management token."""
    thief = Thief(victim)
    own = stolen_signer(victim)
    key = new_key()
    csr = authority_request(own.trust, "dc1.0", load_key(key))
    request = CASignRequest(datacenter="dc1", csr=csr, token=victim.federation.token, **claims)
    pem = thief.call(via, methods.CONNECT_CA_SIGN_INTERMEDIATE, request, thief.identities[0])
    return replace(own, pem=pem, key_pem=key) if pem else None


@pytest.mark.ci
@starts_from(two_datacenters)
def test_a_removal_ends_forged_calls_and_spares_local_connections(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    payments, db = deploy(s1, s1)
    assert not spare_intermediate(t1, s1, requester=Requester("dc1"))
    forged = [signer.leaf("payments") for signer in (stolen_signer(t1), spare_intermediate(t1, s1))]
    held = [HeldCall(leaf, db, PAYMENTS, via_gateway=True) for leaf in forged]
    local = HeldCall(stolen_leaf(payments), db, PAYMENTS)
    assert all(held)
    assert "-keep-connections" in s1.run("federation remove -dry-run dc2")
    with without_failures(payments, db):
        s1.run("federation remove dc2")
        federation.sleep(ENDED_S)
    assert local
    assert not any(held)
    assert not any(HeldCall(leaf, db) for leaf in forged)


@pytest.mark.nightly
@starts_from(two_datacenters)
def test_no_restore_invitation_or_new_root_lets_a_removed_key_back_in(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    payments, db = deploy(s1, s1)
    forged = stolen_signer(t1).leaf("payments")
    of_earlier_release = stolen_signer(s1).intermediate().leaf("payments")
    kept = HeldCall(forged, db, via_gateway=True)
    snapshot = federation.snapshot("dc1")
    s1.run("federation remove -keep-connections dc2")
    t1.power_off()
    del federation.machines["t1"]
    s1.run(f"snapshot restore -access=restore {snapshot}")
    (t2,) = federation.add_datacenter("dc2", t2="server,gateway")
    assert holder_of(stolen_signer(t2).pem) == "dc2.1"
    successor = Service(t2, "payments", [db.label])
    federation.until(lambda: successor.calls(db))
    assert kept
    assert not HeldCall(forged, db)
    assert HeldCall(of_earlier_release, db)
    with without_failures(successor, db), without_failures(payments, db):
        rotate(s1)
        federation.sleep(ENDED_S)
        assert not HeldCall(forged, db)
        assert not HeldCall(of_earlier_release, db)
        federation.sleep(RENEWED_S)


@pytest.mark.nightly
@pytest.mark.parametrize("how", ["planned", "forced", "confined"])
@starts_from(two_datacenters)
def test_a_former_primarys_root_ends_while_others_still_sign_under_it(
    federation: Federation, how: str
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    (u1,) = federation.add_datacenter("dc3", u1="server,gateway")
    payments, db = deploy(t1, u1)
    root = stolen_signer(s1)
    forged = [
        signer.leaf("payments", datacenter="dc2") for signer in (root, root.intermediate("dc2.0"))
    ]
    held = [HeldCall(leaf, db, via_gateway=True) for leaf in forged]
    with without_failures(payments, db):
        if how == "forced":
            s1.power_off()
        federation.until(lambda: federation.promote("dc2", force=how == "forced"))
        snapshot = federation.snapshot("dc3")
        assert all(held)
        t1.run(f"federation {'confine' if how == 'confined' else 'remove'} dc1")
        federation.sleep(ENDED_S)
        assert not any(held)
        assert not any(HeldCall(leaf, db) for leaf in forged)
        federation.sleep(2 * RENEWED_S)
        u1.run(f"snapshot restore -access=restore {snapshot}")
        assert not any(HeldCall(leaf, db) for leaf in forged)
    if how == "confined":
        assert stolen_signer(s1).key_pem != root.key_pem


@pytest.mark.parametrize(
    "option",
    [
        pytest.param("", marks=pytest.mark.ci),
        pytest.param("-keep-connections", marks=pytest.mark.nightly),
    ],
)
@starts_from(clients_in_both)
def test_a_revocation_ends_the_calls_of_one_machine_everywhere(
    federation: Federation, option: str
) -> None:
    s1 = federation["s1"]
    c1 = federation["c1"]
    honest, db = deploy(federation["t1"], c1)
    s1.run("intention create db db")
    leaf = stolen_leaf(Service(federation["c2"], "payments"))
    held = HeldCall(leaf, db, PAYMENTS)
    unrelated = HeldCall(stolen_leaf(db), db, source_hint("db"))

    def is_authorized(serial: str) -> bool:
        body = {"Target": "db", "ClientCertURI": leaf.service_uri, "ClientCertSerial": serial}
        return c1.http("POST", "/v1/agent/connect/authorize", body).json()["Authorized"]

    assert held
    assert is_authorized(leaf.serial_number)
    with without_failures(honest, db):
        s1.run(f"machines revoke {option} dc2/c2")
        federation.sleep(ENDED_S)
    assert bool(held) == bool(option)
    assert unrelated
    assert not HeldCall(leaf, db, PAYMENTS)
    assert not is_authorized(leaf.serial_number)
    assert is_authorized(stolen_leaf(honest).serial_number)
    assert c1.get("/v1/agent/connect/ca/anchors")["Cutoffs"] == (0 if option else 1)


class PooledCall:
    """A connection of an application through its sidecar. It is true while it is open."""

    def __init__(self, caller: Service, callee: Service) -> None:
        federation = caller.machine.federation
        federation.until(lambda: caller.calls(callee))
        self._has_response = False
        self._task = caller.machine.spawn(self._hold(caller.upstream_address(callee.label)))
        federation.until(lambda: self._has_response)

    async def _hold(self, address: Address) -> None:
        with suppress(ProconsulError):
            stream = await tcp.connect(address, asyncio.get_running_loop().time() + 5)
            await stream.write(b"hello")
            while await stream.read():
                self._has_response = True

    def __bool__(self) -> bool:
        return not self._task.done()


@pytest.mark.parametrize(
    ("command", "is_branch"),
    [
        pytest.param(
            "withdraw dc2/t1 db", True, marks=[pytest.mark.ci, starts_from(hub_and_branch)]
        ),
        pytest.param("revoke dc2/c2", False, marks=[pytest.mark.ci, starts_from(clients_in_both)]),
    ],
)
def test_callers_close_their_connections_to_a_machine_that_does_not_cooperate(
    federation: Federation, command: str, is_branch: bool
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    thief = t1 if is_branch else federation["c2"]
    db = AddedService(thief, "db")
    api = AddedService(t1, "api")
    web = AddedService(s1, "web", [db.label, api.label])
    for callee in (db, api):
        s1.run(f"intention create web {callee.name}")
    snapshot = federation.snapshot("dc1")
    stolen = PooledCall(web, db)
    honest = PooledCall(web, api)
    thief.running["db"].program._apply = lambda _resources: None
    s1.run(f"machines {command}")
    federation.sleep(ENDED_S)
    assert (bool(stolen), bool(honest)) == (False, True)
    s1.run(f"snapshot restore -access=restore {snapshot}")
    federation.sleep(ENDED_S)
    assert honest
    assert not web.calls(db)
    counts = s1.get("/v1/agent/connect/ca/anchors?counts-only")
    assert (counts["Certificates"], counts["Called"]["dc2"]["Services"]) == ("", {"db": 1})


@pytest.mark.ci
@starts_from(two_datacenters)
def test_the_leaf_of_a_dataplane_does_not_name_its_server(federation: Federation) -> None:
    s1 = federation["s1"]
    (server,) = s1.agent.core.server.context.membership.current.members("dc1")

    def names_server(common: Mock | None) -> bool:
        queries = ProxyQueries("dc1", Mock(), s1.agent.connect.leaves, Mock(), common)
        leaf = s1.wait(fetch.leaf(ProxyQuery(queries, federation.token), "web", ()), unit="agent")
        return marker_of(server).encode() in load_certificate(leaf.chain_pem).tbs_certificate_bytes

    assert names_server(None)
    assert not names_server(Mock())


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("robbed", "rotating", "source"),
    [
        pytest.param("dc1", "s1", "payments", marks=starts_from(two_datacenters)),
        pytest.param("dc2", "s1", "payments", marks=starts_from(two_datacenters)),
        pytest.param("dc2", "t1", "dc:dc2/payments", marks=starts_from(hub_and_branch)),
    ],
)
def test_a_new_root_ends_the_signing_key_of_a_revoked_server(
    federation: Federation, robbed: str, rotating: str, source: str
) -> None:
    s1 = federation["s1"]
    payments, db = deploy(federation["t1"], s1, source)
    till = AddedService(federation["t1"], "till")
    s1.run("intention create payments till")
    stolen = federation.add(robbed, "x1", "server")
    forged = stolen_signer(stolen).leaf("payments", datacenter="dc2")
    hint = datacenter_hint("dc2")
    s1.run(f"machines revoke {robbed}/x1")
    stolen.power_off()
    federation.until(lambda: all(HeldCall(forged, callee, hint) for callee in (db, till)))
    with without_failures(payments, db):
        rotate(federation[rotating])
        federation.sleep(6 * 60)
    assert not any(HeldCall(forged, callee, hint) for callee in (db, till))


@pytest.mark.nightly
@starts_from(hub_and_branch)
def test_a_branch_and_the_centre_rotate_their_roots_alone(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    payments, db = deploy(t1, s1, "dc:dc2/payments")
    s1.run("intention create payments db")
    first = stolen_signer(t1)
    assert not spare_intermediate(t1, s1)
    assert HeldCall(first.leaf("payments", datacenter="dc2"), db, datacenter_hint("dc2"))
    assert not any(
        HeldCall(first.leaf("payments"), db, hint) for hint in (PAYMENTS, datacenter_hint("dc2"))
    )
    assert "A branch has one of its own" in t1.try_run("mesh why payments db").output
    snapshot = federation.snapshot("dc2")
    with without_failures(payments, db):
        for _ in range(2):
            rotate(t1)
            rotate(s1)
            federation.sleep(RENEWED_S)
        t1.run(f"snapshot restore -access=restore {snapshot}")
        federation.sleep(RENEWED_S)
    ours, theirs = (
        {root["ID"] for root in server.get("/v1/connect/ca/roots")["Roots"]} for server in (s1, t1)
    )
    assert len(ours) == len(theirs - ours) == 3
    federation.cut_link("dc1", "dc2")
    for _ in range(2):
        rotate(t1)
    t1.restart()
    federation.sleep(RENEWED_S)
    federation.heal()
    federation.until(lambda: payments.calls(db))
    t1.lose_state()
    federation.recover("dc2", snapshot)
    federation.sleep(RENEWED_S)
    federation.until(lambda: payments.calls(db))


@pytest.mark.nightly
@pytest.mark.parametrize("where", ["s1", "t1"])
@starts_from(hub_and_branch)
def test_a_branch_loses_only_its_own_connections(federation: Federation, where: str) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    payments, db = deploy(federation.add("dc2", "c2", "client"), s1, "dc:dc2/payments")
    till = AddedService(t1, "till")
    s1.run("intention create payments till")
    s1.run("intention create db db")
    leaf = stolen_leaf(payments)
    hint = datacenter_hint("dc2")
    held = [HeldCall(leaf, db, hint), federation.until(lambda: HeldCall(leaf, till))]
    unrelated = federation.until(lambda: HeldCall(stolen_leaf(db), db, via_gateway=True))
    assert all(held)
    federation[where].run("machines revoke dc2/c2")
    federation.sleep(ENDED_S)
    assert not any([*held, HeldCall(leaf, db, hint), HeldCall(leaf, till)])
    forged = stolen_signer(t1).leaf("payments", datacenter="dc2")
    last = HeldCall(forged, db, hint)
    assert last
    s1.run("federation remove dc2")
    federation.sleep(ENDED_S)
    assert not any([last, HeldCall(forged, db, hint)])
    assert unrelated


@pytest.mark.nightly
@starts_from(two_datacenters)
def test_a_confined_datacenter_moves_to_its_own_root_under_calls(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    payments, db = deploy(t1, s1, "dc:dc2/payments")
    till = AddedService(t1, "till", [payments.label])
    s1.run("intention create payments db")
    s1.run("intention create till payments")
    federation.until(lambda: till.calls(payments))
    forged = stolen_signer(t1).leaf("payments")
    held = HeldCall(forged, db, via_gateway=True)
    assert held
    with without_failures(till, payments):
        federation.confine("dc2")
        federation.sleep(ENDED_S)
        assert not any([held, HeldCall(forged, db), HeldCall(forged, db, datacenter_hint("dc2"))])
        with without_failures(payments, db):
            federation.sleep(RENEWED_S)
    assert not holder_of(stolen_signer(t1).pem)
    federation.until(t1.status)
