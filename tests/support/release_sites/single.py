"""What one server can store by itself, and what it keeps of a state of Consul."""

import asyncio
import json
import shutil
from pathlib import Path

import pytest

from proconsul.domain.log.messages import IGNORE_UNKNOWN_TYPE_FLAG, MessageType
from proconsul.domain.mesh.config_entries.messages import snapshot_record
from proconsul.mesh.edge.acme.client import AcmeClient
from proconsul.net.http import json_client
from proconsul.wire.msgpack import pack
from tests.support.age_keys import PUBLIC_KEY
from tests.support.extension_entries import defaults, lua
from tests.support.kept_records import FEATURE_GATES, RECORDED_SNAPSHOT, with_records
from tests.support.oidc_support import Provider
from tests.support.protobuf_wire import field
from tests.support.release_sites.disks import save
from tests.support.simulation import people
from tests.support.simulation.federation import Federation
from tests.support.simulation.logins import login_method
from tests.support.simulation.machine import Machine
from tests.support.simulation.replicas import server_of

_SETTINGS = {
    "connect": {"virtual_ip_cidr_v4": "241.0.0.0/16"},
    "snapshot_agent": {"snapshot": {"interval": "10m", "encrypt_to": [PUBLIC_KEY]}},
}
_ENTRIES = (
    defaults("scripted", lua()),
    {
        "Kind": "terminating-gateway",
        "Name": "exit",
        "Services": [{"Name": "legacy", "DisableAutoHostRewrite": True}],
    },
    {
        "Kind": "mesh",
        "ValidateClusters": True,
        "TLS": {"Incoming": {"TLSMinVersion": "TLSv1_3", "ECDHCurves": ["X25519", "P-256"]}},
    },
    {
        "Kind": "service-intentions",
        "Name": "scripted",
        "Sources": [{"Name": "web", "Datacenter": "dc1", "Action": "allow"}],
    },
    {"Kind": "service-failover", "Name": "orders", "Mode": "nearest", "MeshOnly": True},
    {
        "Kind": "acme-certificate",
        "Name": "shop",
        "Hostnames": ["shop.example.com"],
        "Directory": "https://acme.invalid/directory",
        "AgreeToTerms": True,
    },
)
_TOMBSTONES_S = 17 * 60
"""A leader reaps the tombstones of keys within this time."""
_RECORDS_OF_CONSUL = (
    FEATURE_GATES,
    bytes([MessageType.CENSUS]) + pack({"Invented": 1}),
    bytes([MessageType.CONFIG_ENTRY])
    + snapshot_record("sameness-group", pack({"Kind": "sameness-group", "Name": "everywhere"})),
)
"""The recorded snapshot lacks these. The census has no public format."""
_RESOURCE_ID = field(1, "uid") + field(2, "a") + field(3, field(1, "demo") + field(3, "Artist"))
_COMMANDS_OF_CONSUL = {
    MessageType.CONNECT_CA_LEAF | IGNORE_UNKNOWN_TYPE_FLAG: pack({"Op": "increment-index"}),
    MessageType.VERIFIER_CHECKPOINT | IGNORE_UNKNOWN_TYPE_FLAG: pack(None),
    MessageType.RESOURCE_OPERATION: field(1, 1) + field(2, field(1, field(1, _RESOURCE_ID))),
}
"""Our leader does not propose these, but a server of ours logs them if it follows Consul's leader."""


def play(federation: Federation, disks: Path) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(AcmeClient, "order", _wait_forever)  # It needs a real thread, and a CA.
        _play(federation, disks)


async def _wait_forever(*_: object) -> None:
    await asyncio.Event().wait()


def _play(federation: Federation, disks: Path) -> None:
    (s1,) = federation.add_datacenter("dc1", s1="server")
    (s1.config / "zz.json").write_text(json.dumps(_SETTINGS))
    s1.restart()
    federation.until(s1.is_ready)
    for entry in _ENTRIES:
        s1.put("/v1/config", entry)
    s1.run("intention create web legacy")
    _write_catalog(s1)
    _write_acls(s1)
    s1.put("/v1/kv/reaped", b"soon")
    assert s1.http("DELETE", "/v1/kv/reaped")
    federation.sleep(_TOMBSTONES_S)
    s1.put("/v1/txn", [{"KV": {"Verb": "set", "Key": "together", "Value": "eWVz"}}])
    s1.run("operator autopilot set-config -max-trailing-logs 321")
    save(s1, disks / "single")
    _copy_machine(federation, disks)
    s2 = federation.add("dc1", "s2", "server")
    federation.until((s2.data / "raft/capabilities.json").exists)
    save(s2, disks / "second-server")


def _write_catalog(s1: Machine) -> None:
    """One virtual IP is manual, and another becomes free."""
    for name in ("kept", "freed"):
        proxy = {"DestinationServiceName": name}
        sidecar = {"Kind": "connect-proxy", "Service": name, "Port": 21000, "Proxy": proxy}
        s1.put("/v1/catalog/register", {"Node": name, "Address": "10.1.9.9", "Service": sidecar})
    s1.federation.sleep(10)
    s1.put("/v1/internal/service-virtual-ip", {"Service": "kept", "ManualVIPs": ["10.96.0.7"]})
    s1.put("/v1/catalog/deregister", {"Node": "freed"})
    check = {"CheckID": "held", "Name": "held", "Type": "session"}
    check |= {"Definition": {"SessionName": "job"}}
    s1.put("/v1/catalog/register", {"Node": "kept", "Address": "10.1.9.9", "Check": check})
    s1.put("/v1/session/create", {"Name": "job", "Node": "kept", "NodeChecks": []})


def _write_acls(s1: Machine) -> None:
    template = {"TemplateName": "builtin/service", "TemplateVariables": {"Name": "web"}}
    s1.put("/v1/acl/token", {"Name": "deploy", "TemplatedPolicies": [template]})
    s1.put("/v1/acl/create", {"Name": "legacy", "Rules": 'key "old/" { policy = "read" }'})
    provider = Provider()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(json_client, "fetch", provider.fetch)
        people.configure(s1, provider)
        people.finish(s1, people.begin(s1, provider))
    login_method(s1, "local")()
    rule = s1.get("/v1/acl/binding-rules?authmethod=ci")[0]["ID"]
    role = s1.put("/v1/acl/role", {"Name": "deleted"})["ID"]
    policy = s1.put("/v1/acl/policy", {"Name": "deleted"})["ID"]
    for path in (f"binding-rule/{rule}", "auth-method/ci", f"role/{role}", f"policy/{policy}"):
        assert s1.http("DELETE", f"/v1/acl/{path}")


def _copy_machine(federation: Federation, disks: Path) -> None:
    """The copy of a running client is fenced."""
    twin = federation.add("dc1", "c1", "client").clone()
    twin.power_on()
    federation.until((twin.data / "fenced").exists)
    save(twin, disks / "fenced")


def set_up_only(federation: Federation, disks: Path) -> None:
    """The first server has not started yet, so the key of the agents' CA is still in a file."""
    s1 = federation.machine("dc1", "s1", "server")
    assert s1.set_up()
    shutil.copytree(s1.directory, disks / "never-started")


def take_over_from_consul(federation: Federation, disks: Path) -> None:
    """Restores a snapshot of Consul 1.16, and logs commands as Consul's leader would send them."""
    s1 = federation.machine("dc1", "s1", "server")
    s1.units["agent"] = [
        "agent", "-server", "-bootstrap", "-node=s1", f"-bind={s1.address}", f"-data-dir={s1.data}"
    ]  # fmt: skip
    s1.power_on()
    federation.until(s1.is_ready)
    snapshot = with_records(RECORDED_SNAPSHOT.read_bytes(), *_RECORDS_OF_CONSUL)
    s1.put("/v1/snapshot?access=restore&force", snapshot)  # A sameness group has no effect here.
    federation.sleep(10)
    for type_, body in _COMMANDS_OF_CONSUL.items():
        s1.wait(_propose(s1, bytes([type_]) + body), unit="agent")
    save(s1, disks / "from-consul")


async def _propose(server: Machine, command: bytes) -> None:
    result = await server_of(server).raft.apply(command, asyncio.get_running_loop().time() + 10)
    assert not isinstance(result, Exception), result
