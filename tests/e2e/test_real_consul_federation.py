"""A datacenter of ours and one of real Consul, federated through Envoys, each in either role."""

import functools
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from cryptography import x509

from proconsul.dev import proof
from proconsul.dev.spec import Host
from proconsul.dev.waiting import WAIT_TIMEOUT_S, Missing, until
from proconsul.dev.world import World
from proconsul.testing.worlds import Worlds
from tests.e2e import real_consul as real
from tests.e2e.e2e_support import HEALED_S, LEAVE_S, gateways_pass, nothing_exchanged, settles
from tests.e2e.real_consul import OURS, THEIRS

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(400), pytest.mark.ci]

PROBED_S = 180.0
"""Members probe each other every 5 s, but up to eight times as seldom after probes that failed."""
LEFT = 3
"""Serf's status of a member that said goodbye."""
ROLES = {"ours-primary": (OURS, THEIRS), "real-primary": (THEIRS, OURS)}


@pytest.fixture(scope="module", params=list(ROLES))
def world(worlds: Worlds, request: pytest.FixtureRequest) -> Iterator[World]:
    with worlds(real.spec_of(*ROLES[request.param])) as world:
        yield world


@pytest.fixture(autouse=True)
def _whole_before(world: World) -> None:
    proof.whole(world, HEALED_S)


@pytest.fixture
def content(world: World) -> Iterator[None]:
    """Real Consul finds nothing to complain of meanwhile."""
    with real.no_complaints(world):
        yield


def _others(world: World) -> list[tuple[Host, Host]]:
    """(here, there), both ways."""
    one, two = world.servers()
    return [(one, two), (two, one)]


def test_reports_about_all_datacenters_include_that_of_consul(world: World) -> None:
    ours = world.api(real.server_of(world, OURS))
    theirs = real.server_of(world, THEIRS)
    there = theirs.datacenter.name

    def check() -> None:
        services = ours.get("/v1/internal/federation/services")
        loss = ours.get("/v1/internal/federation/what-if", server=f"{there}/{theirs.name}")
        gaps = loss["Gaps"] + ours.get("/v1/internal/certificates")["Gaps"]
        found = (
            [datacenter["Status"] for datacenter in services["Datacenters"]],
            loss["Verdict"],
            [gap["Cause"] for gap in gaps if gap["Datacenter"] == there],
        )
        if found != (["ok", "ok"], "outage", ["unsupported"]):
            raise Missing(f"{found}, {gaps}")

    until(check, "only the certificates of Consul's agents are missing", PROBED_S)


# Gossip


@pytest.mark.usefixtures("content")
def test_tags_are_right_and_the_same_on_both_sides(world: World) -> None:
    settles(lambda: _tags_agree(world))  # servers add tags after their start


def _tags_agree(world: World) -> None:
    ours = real.server_of(world, OURS)
    theirs = real.server_of(world, THEIRS)
    at_ours = real.wan_members(world, ours)
    at_theirs = real.wan_members(world, theirs)
    assert (
        set(at_ours) == set(at_theirs) == {f"{s.name}.{s.datacenter.name}" for s in (ours, theirs)}
    )
    for name, member in at_theirs.items():
        assert at_ours[name]["Tags"] == member["Tags"]
        assert at_ours[name]["Addr"] == member["Addr"]
        assert at_ours[name]["Port"] == member["Port"] == 8302
        for field in ("ProtocolMin", "ProtocolMax", "ProtocolCur", "DelegateMin", "DelegateMax"):
            assert at_ours[name][field] == member[field]
    own = at_theirs[f"{ours.name}.{ours.datacenter.name}"]["Tags"]
    other = at_theirs[f"{theirs.name}.{theirs.datacenter.name}"]["Tags"]
    assert (
        own.keys() - {"proconsul", "ft_si", "caps"} == other.keys()
    )  # who runs what: Consul ignores it
    individual = {"dc", "id", "build", "proconsul", "ft_si", "caps"}
    assert {k: v for k, v in own.items() if k not in individual} == {
        k: v for k, v in other.items() if k not in individual
    }
    assert own["dc"] == ours.datacenter.name
    assert own["build"].startswith("1.8.7:")


@pytest.mark.usefixtures("content")
def test_members_wan_of_both_commands(world: World) -> None:
    wanted = [[f"{s.name}.{s.datacenter.name}", "alive", "server"] for s in world.servers()]
    for host in world.servers():
        theirs = real.rows(real.command(world, host, THEIRS, "members", "-wan"))
        assert [[row[0], row[2], row[3]] for row in theirs] == wanted
        ours = real.rows(real.command(world, host, OURS, "members", "-wan"))
        assert ours == [[*row[:7], "default", *row[7:]] for row in theirs]


def test_coordinates_cross_in_acks(world: World) -> None:
    names = [f"{s.name}.{s.datacenter.name}" for s in world.servers()]

    def check(host: Host) -> None:
        output = real.command(world, host, THEIRS, "rtt", "-wan", *names)
        if "rtt:" not in output:
            raise Missing(output)
        # Both ends have moved away from the origin. Their errors need not shrink if round trips vary.
        maps = world.api(host).get("/v1/coordinate/datacenters")
        places = [node["Coord"]["Vec"] for dc in maps for node in dc["Coordinates"]]
        if len(places) != len(names) or not all(map(any, places)):
            raise Missing(f"the coordinates are {places}")

    for host in world.servers():
        until(functools.partial(check, host), f"rtt -wan at {host.label}", PROBED_S, 0.5)


# State and calls


@pytest.mark.usefixtures("content")
def test_federation_states_are_equal_on_both_sides(world: World) -> None:
    here, there = world.servers()

    def states(host: Host) -> list[dict[str, Any]]:
        found = world.api(host).get("/v1/internal/federation-states")
        local = {"CreateIndex", "ModifyIndex", "PrimaryModifyIndex"}
        return [{k: v for k, v in state.items() if k not in local} for state in found]

    def check() -> None:
        if states(here) != states(there):
            raise Missing(f"{states(here)} is not {states(there)}")

    until(check, "federation states are equal", HEALED_S)


@pytest.mark.usefixtures("content")
def test_kv_by_both_commands_both_ways(world: World) -> None:
    for here, there in _others(world):
        away = f"-datacenter={there.datacenter.name}"
        for software in (OURS, THEIRS):
            key = f"cli/{uuid.uuid4().hex}"
            value = uuid.uuid4().hex
            real.command(world, here, software, "kv", "put", away, key, value)
            assert world.api(there).kv_get(key) == value
            assert real.command(world, here, software, "kv", "get", away, key).strip() == value


@pytest.mark.usefixtures("content")
def test_catalog_and_health_of_the_other_datacenter(world: World) -> None:
    for here, there in _others(world):
        name = f"web-{uuid.uuid4().hex[:8]}"
        definition = {"Name": name, "Port": 80, "Tags": ["v1"], "Meta": {"a": "b"}}
        world.api(there).put("/v1/agent/service/register", definition)
        paths = (
            f"/v1/catalog/service/{name}",
            f"/v1/health/service/{name}",
            "/v1/catalog/nodes",
            "/v1/catalog/services",
            f"/v1/catalog/node/{there.name}",
            f"/v1/health/node/{there.name}",
            "/v1/health/state/passing",
            "/v1/coordinate/nodes",
        )

        def check(here: Host = here, there: Host = there, name: str = name) -> None:
            if not world.api(there).get(f"/v1/catalog/service/{name}"):
                raise Missing(f"{name} is not in its own catalog yet")
            for path in paths:  # noqa: B023 - called within this round
                local, remote = (
                    world.api(host).get(path, dc=there.datacenter.name) for host in (there, here)
                )
                if _plain(local) != _plain(remote):
                    raise Missing(f"{path}: {remote} is not {local}")

        until(check, f"{here.label} reads the catalog of {there.label}", HEALED_S)
        dcs = real.command(world, here, THEIRS, "catalog", "datacenters").split()
        assert sorted(dcs) == ["dc1", "dc2"]
        world.api(there).put(f"/v1/agent/service/deregister/{name}")


def _plain(value: Any) -> Any:
    """Normalises a response, since each program writes empty lists and maps differently."""
    if isinstance(value, dict):
        return {k: plain for k, v in value.items() if (plain := _plain(v)) not in ({}, [], None)}
    if isinstance(value, list):
        return [_plain(item) for item in value]
    return value


@pytest.mark.usefixtures("content")
def test_blocking_queries_across(world: World) -> None:
    for here, there in _others(world):
        dc = there.datacenter.name
        key = f"blocking/{uuid.uuid4().hex}"
        world.api(there).kv_put(key, "1")

        def write(there: Host = there, key: str = key) -> None:
            world.api(there).kv_put(key, "2")

        _wakes(world, here, f"/v1/kv/{key}?raw&dc={dc}", write, "2")

        service = f"b-{uuid.uuid4().hex[:8]}"

        def register(there: Host = there, service: str = service) -> None:
            world.api(there).put("/v1/agent/service/register", {"Name": service})

        path = f"/v1/health/service/{service}?dc={dc}"
        _wakes(world, here, path, register, service)


def _wakes(world: World, host: Host, path: str, change: Callable[[], None], wanted: str) -> None:
    """Checks that a blocking query returns only for news, and that `change` brings the wanted text.

    The query would wait longer than its client does. Other changes of the catalog may end it, too.
    """
    api = world.api(host, WAIT_TIMEOUT_S)
    _, headers, body = api.request("GET", path)
    assert wanted not in body.decode()
    timer = threading.Timer(0.5, change)
    timer.start()
    while wanted not in body.decode():
        index = int(headers["X-Consul-Index"])
        _, headers, body = api.request("GET", f"{path}&index={index}&wait=10m")
        assert int(headers["X-Consul-Index"]) > index
    timer.join()


# The mesh CA


@pytest.mark.usefixtures("content")
def test_the_secondary_adopts_the_trust_domain_and_roots(world: World) -> None:
    def check() -> None:
        seen = []
        for host in world.servers():
            for dc in ("dc1", "dc2"):
                roots = world.api(host).get("/v1/connect/ca/roots", dc=dc)
                active = [r for r in roots["Roots"] or () if r["ID"] == roots["ActiveRootID"]]
                seen.append((roots["TrustDomain"], [r["RootCert"].strip() for r in active]))
        if any(item != seen[0] or not item[1] for item in seen):
            raise Missing(f"roots differ: {seen}")

    until(check, "one trust domain", HEALED_S)


def test_leaves_of_either_datacenter_chain_to_the_primarys_root(world: World) -> None:
    """Ours signs none yet; where real Consul is secondary, our primary has signed its CA."""
    host = real.server_of(world, THEIRS)

    def check() -> None:
        roots = world.api(host).get("/v1/connect/ca/roots")["Roots"]
        leaf = world.api(host).get("/v1/agent/connect/ca/leaf/web")
        # 1.8.7 adds the intermediate twice in a secondary
        chain = [*dict.fromkeys(x509.load_pem_x509_certificates(leaf["CertPEM"].encode()))]
        root = x509.load_pem_x509_certificate(
            next(r for r in roots if r["Active"])["RootCert"].encode()
        )
        for certificate, issuer in zip(chain, [*chain[1:], root], strict=True):
            certificate.verify_directly_issued_by(issuer)
        if len(chain) != (1 if host.is_primary else 2):
            raise Missing(f"a chain of {len(chain)}")

    until(check, "a leaf certificate", HEALED_S)


# Losses


@pytest.mark.parametrize("role", ["server", "gateway"])
@pytest.mark.parametrize("software", [OURS, THEIRS], ids=["ours", "theirs"])
def test_killed_and_restarted(world: World, software: Any, role: str) -> None:
    hosts = world.servers() if role == "server" else world.gateways()
    host = next(h for h in hosts if h.software is software)
    world.kill_host(host)
    time.sleep(1.0)
    world.start_host(host)
    proof.whole(world, HEALED_S)
    assert real.misunderstandings(world) == []


def test_secondary_reaches_the_primary_without_its_own_gateway(world: World) -> None:
    primary, secondary = world.servers()
    gateway = world.gateways("dc2")[0]
    world.kill_host(gateway)
    try:
        key = f"alone/{uuid.uuid4().hex}"

        def check() -> None:
            world.api(secondary).kv_put(key, "x", dc="dc1")

        until(check, "the secondary writes in the primary", HEALED_S)
        assert world.api(primary).kv_get(key) == "x"
    finally:
        world.start_host(gateway)
    proof.whole(world, HEALED_S)


def _gossip_passes(world: World, server: Host) -> None:
    """Waits until the servers answer a query of WAN gossip, which needs packets in both directions.

    After a restart of the other side, Consul loses its next packets in the old pooled connections.
    """

    def query() -> None:
        real.command(world, server, THEIRS, "keyring", "-list")

    until(query, f"the gossip of {server.name} passes", HEALED_S)


@pytest.mark.parametrize("datacenter", ["dc1", "dc2"])
def test_leaves_and_comes_back(world: World, datacenter: str) -> None:
    leaver = world.servers(datacenter)[0]
    other = next(s for s in world.servers() if s is not leaver)
    gateways_pass(world)  # a leave is announced only once
    _gossip_passes(world, leaver)
    real.command(world, leaver, THEIRS, "leave")
    assert world.agent(leaver).wait(LEAVE_S)

    def gone() -> None:
        member = real.wan_members(world, other)[f"{leaver.name}.{datacenter}"]
        if member["Status"] != LEFT:
            raise Missing(f"{leaver.name} has status {member['Status']}")

    def again() -> None:
        # To the client of its own datacenter it has left, so nobody there looks for it
        real.command(world, leaver, THEIRS, "join", world.gateways(datacenter)[0].lan)

    try:
        until(gone, f"{leaver.name} has left", HEALED_S)
    finally:  # the following tests need this server
        world.start_agent(leaver)
        until(again, f"{leaver.name} is up", HEALED_S)
    proof.whole(world, HEALED_S)


def test_servers_exchanged_nothing_directly(world: World) -> None:
    nothing_exchanged(world)
    assert real.misunderstandings(world) == []
