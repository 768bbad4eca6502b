"""The life of a federation: the primary dc1, the full member dc2, the branch dc3 and the peer dc9."""

import json
import os
import subprocess
from pathlib import Path

from tests.support.release_sites.disks import save
from tests.support.simulation import people, pruning
from tests.support.simulation.administration import administrator
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import AddedService


def play(federation: Federation, disks: Path) -> None:
    s1, c1 = federation.add_datacenter("dc1", s1="server,gateway", c1="client")
    (t1,) = federation.add_datacenter("dc2", t1="server,gateway")
    federation.set_relays("dc1", "dc2")
    (u1,) = federation.add_outbound_only("dc3", "-branch -often-offline", u1="server,gateway")
    _add_services(federation)
    _write_rules_for_sites(s1)
    _apply_checkout(s1, federation.directory / "policy")
    _share_keys(s1)
    _add_people(s1)
    p1 = _add_peer(s1)
    _replace_client(c1)
    federation.sleep(120)
    for name, machine in {"primary": s1, "member": t1, "branch": u1, "successor": c1}.items():
        save(machine, disks / name)
    s1.run("peering delete -name acme")
    federation.sleep(10)
    save(p1, disks / "peer", administrator(p1))
    p1.power_off()
    _end_memberships(federation)
    _force_promotion(s1, t1)
    save(s1, disks / "former-primary")
    federation.until(lambda: federation.promote("dc1"))
    federation.sleep(10)
    save(t1, disks / "handed-over")
    snapshot = federation.snapshot("dc2")
    t1.lose_state()
    federation.recover("dc2", snapshot)
    federation.sleep(30)
    save(t1, disks / "recovered")


def _add_services(federation: Federation) -> None:
    """The two `db` are namesakes without a choice, and `cache` loses its grant. c1 holds a leaf."""
    s1 = federation["s1"]
    federation["c1"].get("/v1/agent/connect/ca/leaf/admin")
    AddedService(federation["c1"], "web", ["db.dc1"], "-shared")
    AddedService(s1, "db", options="-shared")
    AddedService(s1, "cache", options="-separate")
    AddedService(federation["u1"], "till")
    proxy = {"DestinationServiceName": "db"}
    sidecar = {"Kind": "connect-proxy", "Service": "db-proxy", "Port": 21000, "Proxy": proxy}
    row = {"Node": "box", "Address": "10.2.9.9", "Service": sidecar}
    federation["t1"].put("/v1/catalog/register", row)
    federation.sleep(10)
    s1.run("machines withdraw dc1/s1 cache")
    s1.stop("cache")
    del s1.units["cache"]


def _write_rules_for_sites(s1: Machine) -> None:
    group = {"Kind": "datacenter-group", "Name": "eu", "Datacenters": ["dc1", "dc2"]}
    s1.put("/v1/config", group)
    s1.run("intention create dc:dc3/till db")
    s1.run("intention create tech dc:dc2/ssh")
    s1.run("intention create -deny guest group:eu/ssh")
    s1.run("intention create former dc:dc2/ssh")
    s1.run("intention delete former dc:dc2/ssh")
    s1.run("intention disconnect former dc:dc2/ssh")
    s1.run("intention disconnect guest group:eu/ssh")


def _apply_checkout(s1: Machine, folder: Path) -> None:
    """Applies a commit whose ID is the same every time."""
    folder.mkdir()
    entry = {"Kind": "service-defaults", "Name": "billing", "Protocol": "grpc"}
    (folder / "billing.json").write_text(json.dumps(entry))
    who = {"NAME": "Ada", "EMAIL": "ada@example.com", "DATE": "1700000000 +0000"}
    environment = {
        f"GIT_{role}_{key}": value for role in ("AUTHOR", "COMMITTER") for key, value in who.items()
    }
    environment |= {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}
    for command in ("init -q -b main", "add .", "commit -q -m billing"):
        subprocess.run(["git", *command.split()], cwd=folder, env=environment, check=True)
    s1.run(f"config apply {folder}")


def _share_keys(s1: Machine) -> None:
    """The copy of `menu/` ends. The entry of `staff/` omits dc1, which matters after a promotion."""
    for name, sites in {"prices": ["*"], "menu": ["*"], "staff": ["dc2"]}.items():
        s1.put(f"/v1/kv/{name}/milk", b"119")
        entry = {"Kind": "shared-keys", "Name": name, "Prefix": f"{name}/", "Datacenters": sites}
        s1.put("/v1/config", entry)
    s1.federation.until(lambda: s1.get("/v1/kv/menu/milk?dc=dc2"))
    s1.run("config delete -kind shared-keys -name menu")


def _add_people(s1: Machine) -> None:
    """Each has had a leaf. One stays, one is removed, and the token of one expires."""
    for arguments in ('''-expires 30d "o'hara@example.com"''', "bob", "-expires 1m eve"):
        people.leaf_of(s1, people.add(s1, f"-role dial {arguments}"))
    s1.run("people remove bob")


def _add_peer(s1: Machine) -> Machine:
    """Returns the server of another cluster, which imports `db`."""
    federation = s1.federation
    federation.peers.add("dc9")
    federation.open_to_servers.add("dc9")
    p1 = federation.machine("dc9", "p1", "server,gateway")
    assert p1.set_up()
    secret = administrator(p1)
    through_gateways = {"Peering": {"PeerThroughMeshGateways": True}}
    s1.put("/v1/config", s1.get("/v1/config/mesh/mesh") | through_gateways)
    federation.until(lambda: p1.put("/v1/config", {"Kind": "mesh", **through_gateways}, secret))
    federation.sleep(15)
    token = s1.run("peering generate-token -name acme").split()[-1]
    establish = f"peering establish -name centre -peering-token {token}"
    federation.until(lambda: p1.run(establish, token=secret))
    s1.run("services export -name db -consumer-peers acme")
    federation.until(lambda: p1.get("/v1/health/connect/db?peer=centre", secret))
    return p1


def _replace_client(c1: Machine) -> None:
    """The successor has not yet restored `web`."""
    federation = c1.federation
    c1.lose_disk()
    federation.sleep(60)
    federation.join(c1, federation.invite("dc1", "-replace c1"))


def _end_memberships(federation: Federation) -> None:
    """A machine leaves, another is revoked and pruned, and the full member dc4 is expelled."""
    s1 = federation["s1"]
    c2 = federation.machine("dc1", "c2", "client")
    federation.join(c2, federation.invite("dc1", "-role client -retire-after 24h"))
    c2.power_off()
    s1.run("machines revoke -force dc1/c2")
    assert pruning.prune(s1)
    federation["c1"].run("leave")
    v1 = federation.add("dc4", "v1", "server,gateway")
    federation.sleep(30)
    v1.power_off()
    s1.run("federation remove -force dc4")
    for machine in (c2, v1, federation["c1"], federation["p1"]):
        del federation.machines[machine.name]
    federation.sleep(30)


def _force_promotion(s1: Machine, t1: Machine) -> None:
    """The primary accepts a write that dc2 never copies, which becomes a conflict."""
    federation = s1.federation
    federation.cut_link("dc1", "dc2")
    federation.cut_link("dc1", "dc3")
    s1.put("/v1/config", {"Kind": "service-defaults", "Name": "stranded", "Protocol": "http"})
    s1.power_off()
    federation.until(lambda: federation.promote("dc2", force=True))
    federation.heal()
    s1.power_on()
    federation.until(lambda: "stranded" in s1.try_run("federation conflicts").output)
    federation.sleep(30)
