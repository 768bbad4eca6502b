"""Equal rounds of churn leave equal counts of objects (docs/design/consensus.md)."""

import gc
from collections import Counter
from collections.abc import Callable

import pytest

from proconsul.acl import remote_rows
from proconsul.diagnostics.sites.history import change_store
from proconsul.domain.diagnosis import changes
from proconsul.federation.sync import history
from proconsul.mesh.ca import leaf
from proconsul.mesh.proxycfg import mesh_instances
from proconsul.raft.core import log
from proconsul.reads import cache
from proconsul.rpc import delta
from proconsul.runtime import sweeper
from proconsul.server.kv import leader
from proconsul.state import watch
from tests.sim.federation.layouts import server_and_client
from tests.support.simulation.census import count_objects
from tests.support.simulation.federation import Federation
from tests.support.simulation.services import AddedService

READS = (
    "kv/{}?dc=dc1", "kv/{}?recurse", "health/service/{}", "health/service/{}?stale", "catalog/node/{}",
    "health/service/{}?cached", "catalog/service/{}", "catalog/services", "discovery-chain/{}",
    "agent/connect/ca/leaf/{}", "catalog/nodes?filter=Node==%22{}%22",
)  # fmt: skip
RULES = """service_prefix "{0}" {{ policy = "write" }}  service_prefix "" {{ policy = "read" }}
node_prefix "" {{ policy = "read" }}  key "{0}" {{ policy = "write" }}
session_prefix "" {{ policy = "write" }}"""
ROUNDS = 6
FILL_WITH_TIME = ("RecentRing", "_Slot", "Series.pending")
"""Buffers of a fixed size for gossip's queries and for metrics, which also fill without churn."""
OF_THE_RECORD = (
    "Membership.", "Roles.", "StoredMembership.", "SystemMetadataEntry", "Endorsement.", "BranchRoots",
    "Datacenter", "Generation", "Grant", "Lineage", "ListedMachine", "ListedToken", "Revocation",
)  # fmt: skip
"""These are pruned after days, except for a few rows of each site (`test_membership_pruning.py`)."""
REMEMBERED = (
    "SerfRoster.", "Member.tags", "_State", "_Intent",  # A member that has left stays for a day.
    "GatewayLocator._last_registered",  # These are the last addresses of a site, for explanations.
    "LogDeduplicator.", "_Repetition",  # It has a limit of its own.
)  # fmt: skip


@pytest.fixture(autouse=True)
def lower_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sweeper, "SWEEP_S", 10)
    monkeypatch.setattr(cache, "IDLE_S", 10)
    monkeypatch.setattr(remote_rows, "UNUSED_S", 10)
    monkeypatch.setattr(delta, "UNUSED_S", 10)
    monkeypatch.setattr(leaf, "IDLE_S", 10)
    monkeypatch.setattr(log, "CACHE_ENTRIES_MAX", 4)
    monkeypatch.setattr(leader, "TTL_S", 10)
    monkeypatch.setattr(mesh_instances, "SHARDS", 1)
    monkeypatch.setattr(history, "CHANGED_KEYS_MAX", 4)
    monkeypatch.setattr(watch, "LOCAL_INDEXES_MAX", 0)
    monkeypatch.setattr(watch, "_CHANGES_KEPT", 0)
    monkeypatch.setattr(changes, "_CAPACITIES", dict.fromkeys(changes._CAPACITIES, 2))
    monkeypatch.setattr(change_store, "FORMER_BRANCHES_MAX", 1)


def churn_data(federation: Federation, name: str) -> None:
    """Creates a token, a node, services, a key and a session, reads them everywhere, and deletes them."""
    s1 = federation["s1"]
    c1 = federation["c1"]
    policy = s1.put("/v1/acl/policy", {"Name": name, "Rules": RULES.format(name)})["ID"]
    role = s1.put("/v1/acl/role", {"Name": name, "Policies": [{"ID": policy}]})["ID"]
    token = s1.put("/v1/acl/token", {"Roles": [{"ID": role}]})
    secret = token["SecretID"]
    s1.put(
        "/v1/catalog/register", {"Node": name, "Address": "10.7.0.1", "Service": {"Service": name}}
    )
    s1.put("/v1/config", {"Kind": "service-defaults", "Name": name, "Protocol": "http"})
    local = {"Name": f"{name}-local", "Port": 9, "Connect": {"SidecarService": {}}}
    c1.put("/v1/agent/service/register", local)
    federation.sleep(1)
    session = c1.put("/v1/session/create", {"TTL": "30s"}, secret)["ID"]
    c1.put(f"/v1/kv/{name}?acquire={session}", b"value", secret)
    for machine in [machine for machine in federation.machines.values() if machine.running]:
        for path in 2 * READS:  # Only repeated reads are cached.
            machine.http("GET", f"/v1/{path.format(name)}", token=secret)
        machine.dig(f"{name}.service.consul")
    c1.put(f"/v1/session/destroy/{session}")
    c1.put(f"/v1/agent/service/deregister/{name}-local")
    s1.put("/v1/catalog/deregister", {"Node": name})
    for path in (
        f"kv/{name}",
        f"config/service-defaults/{name}",
        f"acl/token/{token['AccessorID']}",
        f"acl/role/{role}",
        f"acl/policy/{policy}",
    ):
        assert s1.http("DELETE", f"/v1/{path}")


def churn_machines(federation: Federation, number: int) -> None:
    """Adds and removes a running sidecar, a client machine and a branch."""
    s1 = federation["s1"]
    service = AddedService(federation["c1"], f"app{number}", [f"backend{number}"])
    federation.sleep(2)
    service.remove()
    client = federation.add("dc1", f"m{number}", "client")
    client.run("leave")
    client.power_off()
    s1.run(f"machines revoke {client.name}")
    (shop,) = federation.add_branch(f"dc{10 + number}", **{f"u{number}": "server,gateway"})
    shop.power_off()
    s1.try_run(f"federation remove -force {shop.datacenter}")


def growing(
    federation: Federation, churn: Callable[[int], None], pause_s: float
) -> dict[str, list[int]]:
    """Returns the counts that have risen in every round."""
    machines = list(federation.machines.values())
    rounds: list[Counter[str]] = []
    for number in range(ROUNDS):
        churn(number)
        federation.sleep(pause_s)
        gc.collect()
        rounds.append(count_objects(machines))
    print(f"[measured] {[counts.total() for counts in rounds]}")
    names = (name for name in rounds[-1] if not name.startswith(FILL_WITH_TIME))
    series = {name: [counts[name] for counts in rounds] for name in names}
    return {name: row for name, row in series.items() if row == sorted(set(row))}


@pytest.mark.nightly
def test_deleted_tokens_services_keys_and_sessions_leave_the_memory(federation: Federation) -> None:
    server_and_client(federation)
    found = growing(federation, lambda number: churn_data(federation, f"job{number}"), 70)
    assert not found, "\n".join(map(str, sorted(found.items())))


@pytest.mark.nightly
def test_a_client_that_keeps_tokens_for_days_stops_growing_at_its_limit(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A client is not told which token was deleted, and needs the others in an outage."""
    monkeypatch.setattr(remote_rows, "UNUSED_S", 7 * 86400)
    monkeypatch.setattr(remote_rows, "TOKENS_MAX", 8)
    monkeypatch.setattr(remote_rows, "ROWS_MAX", 8)
    server_and_client(federation)
    for number in range(8):
        churn_data(federation, f"earlier{number}")
    found = growing(federation, lambda number: churn_data(federation, f"job{number}"), 70)
    assert not found, "\n".join(map(str, sorted(found.items())))
    assert count_objects([federation["c1"]])["ACLToken"] == 8


@pytest.mark.nightly
@pytest.mark.timeout(1200)
def test_removed_proxies_machines_and_sites_leave_only_their_rows_in_the_record(
    federation: Federation,
) -> None:
    federation.add_datacenter("dc1", s1="server,gateway", c1="client")
    federation.add_datacenter("dc2", t1="server,gateway")
    federation.set_relays("dc1")

    def churn(number: int) -> None:
        churn_data(federation, f"job{number}")
        churn_machines(federation, number)

    found = growing(federation, churn, 400)
    expected = (*OF_THE_RECORD, *REMEMBERED)
    found = {name: row for name, row in found.items() if not name.startswith(expected)}
    found.pop("Member", None)
    assert not found, "\n".join(map(str, sorted(found.items())))
