"""Servers that enrol themselves as the Helm chart's do, through the accidents of a federation.

A machine is their gateway here. `tests/kubernetes` runs the chart itself.
"""

import json
import re
import signal
from dataclasses import dataclass
from functools import cached_property
from itertools import product
from pathlib import Path
from tempfile import mkdtemp
from typing import Any

import pytest
import yaml

from proconsul.enrolment.token_recovery import token_file
from tests.support.certs import TestAuthority
from tests.support.issuer_support import Issuer
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine

INVITE = "federation invite -kubernetes https://192.0.2.10:6443 -servers 1 dc2"
METHOD = "consul-k8s-component-auth-method-dc2"


@dataclass
class Release:
    federation: Federation
    secret: dict[str, str]
    values: dict[str, Any]

    @cached_property
    def certificate(self) -> Any:
        """The chart gives all servers the same one."""
        return TestAuthority(Path(mkdtemp(dir=self.federation.directory))).server("any", "dc2")

    @classmethod
    def invited(cls, federation: Federation, ttl: str = "1h") -> Release:
        script = federation.server().run(INVITE.replace("-servers", f"-ttl {ttl} -servers"))
        assert "PRIVATE KEY" not in script
        objects, values, _ = re.findall(r"(?s)<<'EOF'\n(.*?)\nEOF", script)
        return cls(
            federation, list(yaml.safe_load_all(objects))[1]["stringData"], yaml.safe_load(values)
        )

    @property
    def token(self) -> str:
        return self.secret["replicationToken"]

    def start_pod(self, name: str) -> Machine:
        """Starts a server with the settings that the chart derives from the values."""
        others = self.federation.servers("dc2")
        pod = self.federation.machine("dc2", name, "server")
        pod.config.mkdir(parents=True)
        files = self.certificate
        wan = self.values["global"]["federation"]
        self.federation.lan_ports.add(8501)
        settings = {
            "server": True, "node_name": name, "datacenter": "dc2", "bind_addr": pod.address,
            "data_dir": str(pod.data), "bootstrap_expect": 3 if others else 1,
            "retry_join": ["consul-server.mesh.svc:8301", *(other.address for other in others)],
            "ports": {"https": 8501}, "addresses": {"https": pod.address}, "leave_on_terminate": True,
            "primary_datacenter": wan["primaryDatacenter"], "primary_gateways": wan["primaryGateways"],
            "connect": {"enabled": True, "enable_mesh_gateway_wan_federation": True},
            "tls": {"defaults": {"ca_file": files.ca, "cert_file": files.certificate, "key_file": files.key}},
            "acl": {
                "enabled": True, "default_policy": "deny", "enable_token_replication": True,
                "enable_token_persistence": True, "tokens": {"agent": self.token, "replication": self.token},
            },
        }  # fmt: skip
        (pod.config / "chart.json").write_text(json.dumps(settings))
        (pod.config / "secret.json").write_text(self.secret["serverConfigJSON"])
        pod.units["agent"] = ["agent", f"-config-dir={pod.config}"]
        pod.power_on()
        return pod

    def install(self) -> Machine:
        pod = self.start_pod("consul-server-0")
        self.federation.until(pod.is_ready)
        self.federation.add("dc2", "gw2", "gateway")
        self.federation.until(pod.status)
        return pod

    def add_pods(self, *ordinals: int) -> list[Machine]:
        pods = [self.start_pod(f"consul-server-{ordinal}") for ordinal in ordinals]
        self.federation.until(lambda: all(pod.is_ready() for pod in pods))
        self.federation.until(lambda: self.federation.has_all_voters("dc2"))
        return pods


@pytest.fixture
def release(federation: Federation) -> Release:
    federation.add_datacenter("dc1", s1="server,gateway")
    return Release.invited(federation)


def knows(machine: Machine, token: str) -> bool:
    return bool(machine.http("GET", "/v1/acl/token/self", token=token))


def test_the_secret_of_a_revoked_invitation_is_worthless(
    federation: Federation, release: Release
) -> None:
    s1 = federation["s1"]
    s1.run(f"federation revoke {s1.get('/v1/operator/federation/invitations')[0]['ID']}")
    pod = release.start_pod("consul-server-0")
    federation.sleep(5)
    assert not (pod.data / "tls/agent.pem").exists()
    assert not knows(s1, release.token)


@pytest.mark.nightly
def test_a_cluster_needs_no_new_secret_after_a_restore_and_rotations(
    federation: Federation, release: Release
) -> None:
    s1 = federation["s1"]
    before = federation.snapshot("dc1")
    pod = release.install()
    assert pod.get("/v1/agent/self", release.token)["Config"]["PrimaryDatacenter"] == "dc1"
    s1.run(f"snapshot restore -access=restore {before}")
    federation.until(lambda: s1.http("GET", "/v1/agent/self", token=release.token))
    federation.until(s1.status)
    s1.run("tls ca rotate")
    s1.run("keyring -rotate")
    pod.restart()
    federation.until(pod.status)
    script = s1.run(INVITE.replace("-servers 1", ""))
    release.secret |= json.loads(re.findall(r"(?m)^{.*", script)[0])["stringData"]
    federation.until(release.start_pod("consul-server-1").is_ready)
    assert "consul-server-1" in s1.run("machines list")


@pytest.mark.parametrize(
    "where", ["s1", pytest.param("consul-server-0", marks=pytest.mark.nightly)]
)
def test_a_revoked_server_keeps_no_token_and_the_others_replicate(
    federation: Federation, release: Release, where: str
) -> None:
    s1 = federation["s1"]
    survivor = release.install()
    stolen = release.start_pod("vm")
    federation.until(stolen.is_ready)
    secrets = release.token, *token_file.read(stolen.data).secrets.values()
    uses = list(product((s1, survivor, federation["gw2"]), secrets))
    federation.until(lambda: all(knows(*use) for use in uses))
    before = federation.snapshot("dc1")
    report = federation[where].run("machines revoke dc2/vm")
    stolen.power_off()
    assert not any(knows(*use) for use in uses)
    s1.run(f"snapshot restore -access=restore {before}")
    assert not any(knows(*use) for use in uses)
    created = s1.run(re.findall(r"acl token create .*", report)[0])
    (replacement,) = re.findall(r"SecretID: +(\S+)", created)
    federation.until(lambda: survivor.http("GET", "/v1/agent/self", token=replacement), 30)


@pytest.mark.parametrize("has_same_secret", [pytest.param(True, marks=pytest.mark.ci), False])
def test_the_token_of_a_replaced_pod_stays_only_if_its_successor_has_it(
    federation: Federation, release: Release, has_same_secret: bool
) -> None:
    s1 = federation["s1"]
    first = release.token
    release.install()
    pod = release.start_pod("consul-server-1")
    federation.until(pod.is_ready)
    pod.running["agent"].signals[signal.SIGTERM]()
    federation.until(lambda: not pod.running)
    pod.lose_disk()
    if not has_same_secret:
        release.secret["replicationToken"] = "9d1b5a3e-0000-4000-8000-000000000000"
    federation.until(release.start_pod(pod.name).is_ready)
    assert knows(s1, release.token)
    assert knows(s1, first) == has_same_secret


def test_only_local_tokens_that_read_the_whole_catalog_discover_elsewhere(
    federation: Federation, release: Release
) -> None:
    pod = release.install()
    rules = 'service "consul" { policy = "read" }\nnode_prefix "" { policy = "read" }'
    policy = pod.put("/v1/acl/policy", {"Name": "narrow", "Rules": rules})
    federation.sleep(2)
    narrow, identity = (
        pod.put("/v1/acl/token", {"Local": True, **links})["SecretID"]
        for links in (
            {"Policies": [{"ID": policy["ID"]}]},
            {"ServiceIdentities": [{"ServiceName": "web"}]},
        )
    )
    for agent in pod, federation["gw2"]:
        for path in "/v1/health/service/consul?dc=dc1", "/v1/health/service/consul?dc=dc1&cached":
            assert [len(agent.get(path, token)) for token in (identity, narrow, "")] == [1, 0, 0]
    assert pod.get("/v1/catalog/nodes?dc=dc1", identity) == []


def test_a_removal_ends_the_tokens_and_logins_of_the_chart_also_after_a_restore(
    federation: Federation, release: Release
) -> None:
    s1 = federation["s1"]
    pod = release.install()
    issuer = Issuer()
    method = {"Name": METHOD, "Type": "jwt", "TokenLocality": "global", "Config": issuer.config()}
    pod.put("/v1/acl/auth-method?dc=dc1", method, release.token)
    rule = {"AuthMethod": METHOD, "BindType": "service", "BindName": "mesh-gateway"}
    pod.put("/v1/acl/binding-rule?dc=dc1", rule, release.token)
    login = {"AuthMethod": METHOD, "BearerToken": issuer.sign(iat=0, exp=2**33)}
    tokens = release.token, pod.http("POST", "/v1/acl/login?dc=dc1", login, "").json()["SecretID"]
    before = federation.snapshot("dc1")
    assert all(knows(s1, token) for token in tokens)
    for command in "federation remove dc2", f"snapshot restore -access=restore {before}":
        s1.run(command)
        assert not any(knows(s1, token) for token in tokens)
        federation.until(lambda: not s1.get("/v1/acl/auth-methods"))
        assert not pod.http("GET", "/v1/catalog/nodes?dc=dc1")


@pytest.mark.nightly
def test_a_promotion_and_the_status_know_which_servers_are_pods(
    federation: Federation, release: Release
) -> None:
    s1 = federation["s1"]
    pod = release.install()
    plan = federation.until(
        lambda: s1.run("federation promote -dry-run dc2")
    )  # once it is verified
    assert "dc2 runs on Kubernetes" in plan
    pod.power_off()
    output = " ".join(s1.status().output.split())
    assert "`kubectl delete pod -n mesh -- consul-server-0`" in output
    assert "`systemctl restart proconsul`" not in output


def test_a_former_primary_deletes_the_auth_method_of_a_removed_cluster(
    federation: Federation, release: Release
) -> None:
    s1 = federation["s1"]
    federation.until(release.start_pod("consul-server-0").is_ready)
    s1.put(
        "/v1/acl/auth-method",
        {"Name": METHOD, "Type": "jwt", "TokenLocality": "global", "Config": Issuer().config()},
    )
    u1 = federation.add("dc3", "u1", "server,gateway")
    federation.until(lambda: federation.promote("dc3"))
    federation.until(lambda: u1.try_run("federation remove dc2"))
    federation.until(lambda: not s1.get("/v1/acl/auth-methods"))


def test_without_its_invitation_a_pod_needs_the_charts_token_and_ca(
    federation: Federation, release: Release
) -> None:
    s1 = federation["s1"]
    release.install()
    s1.run(f"federation revoke {s1.get('/v1/operator/federation/invitations')[0]['ID']}")
    guessed = {**release.secret, "replicationToken": "9d1b5a3e-0000-4000-8000-000000000000"}
    other_token = Release(federation, guessed, release.values)
    other_token.certificate = release.certificate
    other_ca = Release(federation, release.secret, release.values)
    pods = [
        each.start_pod(f"consul-server-{ordinal}")
        for ordinal, each in enumerate((other_token, other_ca, release), 1)
    ]
    federation.sleep(3)
    assert [(pod.data / "tls/agent.pem").exists() for pod in pods] == [False, False, True]


@pytest.mark.nightly
def test_a_pod_without_its_volume_rejoins_after_expiry_and_rotations(
    federation: Federation,
) -> None:
    (s1,) = federation.add_datacenter("dc1", s1="server,gateway")
    release = Release.invited(federation, ttl="10s")
    first = release.install()
    release.add_pods(1, 2)
    first.put("/v1/kv/kept", b"1")
    federation.until(s1.status)
    s1.run("tls ca rotate")
    s1.run("keyring -rotate")
    assert s1.get("/v1/operator/federation/invitations")[0]["Status"] == "expired"
    first.lose_disk()
    (successor,) = release.add_pods(0)
    federation.until(s1.status)
    assert successor.get("/v1/kv/kept?stale&raw") == 1


@pytest.mark.nightly
def test_scaling_from_five_to_three_is_no_fault_but_a_crash_is(
    federation: Federation, release: Release
) -> None:
    s1 = federation["s1"]
    first = release.install()
    *_, fourth, fifth = release.add_pods(1, 2, 3, 4)
    first.run(f"operator raft transfer-leader -id {(fifth.data / 'node-id').read_text()}")
    for pod in fifth, fourth:
        pod.running["agent"].signals[signal.SIGTERM]()
    federation.until(lambda: not (fifth.running or fourth.running), 30)
    federation.until(lambda: s1.status() and first.status(), 15)
    s1.run("tls ca rotate")
    federation.leader("dc2").restart()
    federation.until(lambda: s1.status() and first.status(), 30)
    fourth.power_on()
    federation.until(fourth.is_ready)
    fourth.power_off()
    federation.until(lambda: fourth.name not in first.run("operator raft list-peers"))
    federation.sleep(2)
    output = " ".join(first.status().output.split())
    assert "consul-server-3 is listed, but" in output
    assert "consul-server-4" not in output


@pytest.mark.nightly
def test_two_pods_without_volumes_rejoin_once_the_third_is_recovered(
    federation: Federation, release: Release
) -> None:
    s1 = federation["s1"]
    first = release.install()
    second, survivor = release.add_pods(1, 2)
    first.put("/v1/kv/kept", b"1")
    s1.run(f"federation revoke {s1.get('/v1/operator/federation/invitations')[0]['ID']}")
    federation.sleep(1)
    first.lose_disk()
    second.lose_disk()
    pods = [release.start_pod(pod.name) for pod in (first, second)]
    federation.sleep(15)
    survivor.run(f"operator raft recover -data-dir {survivor.data}", token="")
    federation.until(lambda: all(pod.is_ready() for pod in pods))
    federation.until(s1.status)
    assert pods[0].get("/v1/kv/kept?raw") == 1
