"""A machine with the gossip key lies about servers, on machines that `setup` has made.

See docs/design/gossip.md.
"""

import base64
import random
import uuid
from collections.abc import Callable
from typing import Any

import pytest

from tests.sim.federation.layouts import only_primary, starts_from
from tests.support.forged_gossip import RELAY_PORTS, Forger, relay
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine

LAN = 8301
WAN = 8302
NEWER = {
    "Kind": "terminating-gateway",
    "Name": "edge",
    "Services": [{"Name": "db", "DisableAutoHostRewrite": True}],
}


def forger_on(machine: Machine) -> Forger:
    return Forger(base64.b64encode(machine.agent.core.lan.keyring.keys[0]).decode())


def lie(machine: Machine, messages: Callable[[Forger], list[bytes]], port: int = LAN) -> None:
    """Keeps telling the servers of the machine's datacenter."""
    forger = forger_on(machine)
    servers = machine.federation.servers(machine.datacenter)
    machine.spawn(forger.repeat(lambda: messages(forger), [(s.address, port) for s in servers]))


def tags_of(machine: Machine) -> dict[str, str]:
    return dict(machine.agent.core.lan.local().tags)


def as_consul(machine: Machine) -> dict[str, str]:
    tags = {key: value for key, value in tags_of(machine).items() if key != "proconsul"}
    return tags | {"build": "1.8.7:"}


def in_gossip(server: Machine, pool: str = "") -> set[str]:
    return {member["Name"] for member in server.get(f"/v1/agent/members?{pool}")}


def beliefs(server: Machine) -> Any:
    """Raft's configuration with its index, the routes with their capabilities, and the catalog's servers."""
    router = server.agent.core.router
    return (
        server.get("/v1/operator/raft/configuration?stale"),
        {name: set(router.servers(name)) for name in server.get("/v1/catalog/datacenters")},
        {
            (row["Node"]["ID"], row["Node"]["Address"], row["Service"]["ModifyIndex"])
            for row in server.get("/v1/health/service/consul?passing")
        },
    )


def large_primary(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1="server,gateway", s2="server", s3="server", c1="client")


def large_primary_and_secondary(federation: Federation) -> None:
    large_primary(federation)
    federation.add_datacenter("dc2", t1="server,gateway")
    federation.sleep(10)


@starts_from(large_primary)
def test_servers_that_relay_to_a_real_one_never_enter_raft(federation: Federation) -> None:
    s1, s2, _, c1 = federation.machines.values()
    before = beliefs(s1)
    tags = tags_of(s2)
    c1.spawn(relay(c1.address, s2.address))
    lie(c1, lambda forger: forger.relayed_servers(c1.address, tags))
    federation.sleep(30)
    assert beliefs(s1) == before
    assert any("s2 responds at its address" in line for line in federation.journal.lines)
    c1.power_off()
    s1.power_off()
    federation.until(lambda: s2.put("/v1/kv/a"))


@pytest.mark.nightly
@starts_from(only_primary)
def test_relayed_servers_do_not_count_for_bootstrap_expect(federation: Federation) -> None:
    t1, t2, t3 = (federation.machine("dc2", name, "server") for name in ("t1", "t2", "t3"))
    invitation = federation.invite("dc2", "-servers 3")
    assert t1.set_up(f"-join {invitation}")
    federation.sleep(5)
    tags = tags_of(t1)
    t1.spawn(relay(t1.address, t1.address))
    lie(t1, lambda forger: forger.relayed_servers(t1.address, tags))
    federation.sleep(20)
    assert len(in_gossip(t1)) == 4
    assert not t1.get("/v1/status/peers")
    assert all(machine.set_up(f"-join {invitation}") for machine in (t2, t3))
    federation.until(lambda: federation.has_all_voters("dc2"))


@pytest.mark.nightly
@starts_from(large_primary)
def test_a_new_leader_keeps_a_server_that_gossip_conceals(federation: Federation) -> None:
    s1, s2, s3, c1 = federation.machines.values()
    before = s1.get("/v1/operator/raft/configuration")["Index"]
    lie(c1, lambda forger: forger.left("s3", prune=True))
    s2.restart()
    federation.sleep(10)
    s1.run(f"operator raft transfer-leader -id {tags_of(s2)['id']}")
    federation.sleep(80)
    assert s2.get("/v1/operator/raft/configuration")["Index"] == before
    assert s3.is_ready()


@pytest.mark.ci
@starts_from(large_primary)
def test_a_server_that_leaves_or_is_forced_to_is_still_removed(federation: Federation) -> None:
    s1, s2, s3, _ = federation.machines.values()
    s3.power_off()
    federation.sleep(40)
    s1.run("force-leave s3")
    federation.until(lambda: len(s1.get("/v1/status/peers")) == 2, 10)
    s2.run("leave")
    federation.until(lambda: len(s1.get("/v1/status/peers")) == 1, 10)
    assert s1.put("/v1/kv/a")


@pytest.mark.ci
@starts_from(large_primary_and_secondary)
def test_forged_versions_block_no_write_revocation_or_promotion(federation: Federation) -> None:
    s1, s2, _, c1, t1 = federation.machines.values()
    server = as_consul(s2)
    client = as_consul(c1)
    remote = as_consul(t1)
    lie(
        c1,
        lambda f: (
            f.alive("s2", (s2.address, LAN), server)
            + f.alive("old", (c1.address, 1), client | {"id": ""})
        ),
    )
    lie(c1, lambda f: f.alive("t1.dc2", (t1.address, WAN), remote), WAN)
    lie(c1, lambda f: f.alive("old.dc2", (c1.address, 1), remote), WAN)
    lie(c1, lambda f: f.alive("x\nRun `rm`.dc2", (c1.address, 2), remote), WAN)
    federation.sleep(5.01)
    assert "old" in in_gossip(s1)
    assert s1.put("/v1/config", NEWER)
    s1.run("machines revoke c1")
    assert "gossip reports HashiCorp Consul on old.dc2, x_Run__rm_.dc2," in federation.promote(
        "dc2"
    )


@starts_from(large_primary_and_secondary)
def test_a_datacenter_cannot_veto_its_removal(federation: Federation) -> None:
    s1, _, _, _, t1 = federation.machines.values()
    tags = as_consul(t1)
    t1.wait(t1.agent.core.wan.set_tags(tags), unit="agent")
    for name in ("dc1", "dc2", "dc9"):
        lie(t1, lambda f, dc=name: f.alive(f"old.{dc}", (t1.address, 1), tags | {"dc": dc}), WAN)
    federation.until(lambda: {"old.dc1", "old.dc2", "old.dc9"} <= in_gossip(s1, "wan=1"))
    s1.run("federation remove dc2")
    federation.until(lambda: s1.get("/v1/catalog/datacenters") == ["dc1"], 10)


@pytest.mark.nightly
@pytest.mark.parametrize("liar", ["c1", "t1"])
@starts_from(large_primary_and_secondary)
def test_gossip_invents_no_datacenter(federation: Federation, liar: str) -> None:
    s1, *_ = federation.machines.values()
    machine = federation[liar]
    tags = tags_of(s1) | {"dc": "dc9", "port": str(RELAY_PORTS[0])}
    machine.spawn(relay(machine.address, federation.server(machine.datacenter).address))
    lie(machine, lambda forger: forger.alive("x.dc9", (machine.address, 1), tags), WAN)
    federation.sleep(20)
    assert "x.dc9" in in_gossip(s1, "wan=1")
    assert s1.get("/v1/catalog/datacenters") == ["dc1", "dc2"]
    assert b"No path to datacenter" in s1.http("GET", "/v1/catalog/nodes?dc=dc9").body
    assert "dc9" not in s1.run("federation status") + s1.run("federation status -matrix")


def random_lie(
    rng: random.Random, forger: Forger, federation: Federation, port: int
) -> list[bytes]:
    """Returns messages about a real or invented server, with any tags, address and status."""
    model, other = rng.sample([m for m in federation.machines.values() if m.is_server], 2)
    tags = tags_of(model)
    values = {
        "id": [tags_of(other)["id"], tags["id"].upper(), str(uuid.UUID(int=rng.getrandbits(128)))],
        "port": [*map(str, RELAY_PORTS), "8301", "70000"],
        "build": ["1.8.7:", "1.16.4:", "1.16.4+ent:", "2.2.0:"],
        "dc": ["dc1", "dc2", "dc9", "a.b"],
        "role": ["node"],
        "rc_tm": ["1ms"],
    } | dict.fromkeys(("caps", "nonvoter", "bootstrap", "expect", "acls", "ft_ns"), ("0", "1"))
    for key in rng.sample(sorted({*tags, *values}), rng.randrange(6)):
        tags[key] = rng.choice([*values.get(key, ()), rng.choice(["", "-1", "é\0"])])
    for key in rng.sample(["proconsul", rng.choice(sorted(tags))], rng.randrange(2)):
        del tags[key]
    name = rng.choice([model.name, model.name, model.name.upper(), f"ghost{rng.randrange(3)}"])
    if port == WAN:
        name += f".{rng.choice([model.datacenter, tags.get('dc', '')])}"
    host = rng.choice([model, model, other, federation["c1"]]).address
    steps = [
        lambda: forger.alive(name, (host, port), tags),
        lambda: forger.failed(name),
        lambda: forger.left(name, prune=rng.random() < 0.5),
    ]
    return [message for step in rng.choices(steps, (2, 1, 1), k=3) for message in step()]


@pytest.mark.nightly
@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(n, marks=pytest.mark.explore) for n in range(2, 12))]
)
@starts_from(large_primary_and_secondary)
def test_random_lies_change_nothing_that_servers_believe_about_each_other(
    federation: Federation, seed: int
) -> None:
    s1, s2, s3, c1, t1 = federation.machines.values()
    rng = random.Random(seed)
    before = {server: beliefs(server) for server in (s1, s2, s3, t1)}
    c1.spawn(relay(c1.address, s2.address))
    lie(c1, lambda forger: random_lie(rng, forger, federation, LAN))
    lie(c1, lambda forger: random_lie(rng, forger, federation, WAN), WAN)
    for _ in range(15):
        federation.sleep(rng.uniform(1, 5))
        assert {server: beliefs(server) for server in before} == before
        assert rng.choice([s1, s2, s3, t1]).put("/v1/config", NEWER)
