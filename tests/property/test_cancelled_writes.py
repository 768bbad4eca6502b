"""Every write runs to its end, at whichever `await` its caller is cancelled.

Each step is repeated until the callers of its writes have been cancelled at all their awaits. A new write
fails the test until a step makes it succeed.
"""

import base64
import json
from collections.abc import Iterator
from itertools import count
from typing import Any
from unittest import mock

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec.structs import asdict

from proconsul.domain.acl.ssh_access import SshChange
from proconsul.domain.diagnosis.connections import (
    ConnectionDelivery,
    ConnectionPage,
    RecordedConnection,
)
from proconsul.domain.enrolment.agent_ca import SignedRequest
from proconsul.domain.enrolment.declarations import Declarations, ServiceDeclaration
from proconsul.domain.enrolment.retirement import RetireRequest
from proconsul.domain.federation.states import FederationState
from proconsul.interfaces.http.routes import routes
from proconsul.net.http import json_client
from proconsul.pki.agent_ca import signing_request
from proconsul.pki.agent_listings import sign_own_row
from proconsul.pki.agent_proofs import sign_request, split_key
from proconsul.pki.token_claims import sign_retirement
from proconsul.rpc.methods import METHODS
from proconsul.runtime.shield import WriteShield
from proconsul.util.defaults import AGENT_CERT_FILE
from tests.property.cancellations import Canceller
from tests.property.plain_server import start_plain_server
from tests.support.issuer_support import Issuer
from tests.support.oidc_support import Provider
from tests.support.simulation.entrances import Entrance
from tests.support.simulation.federation import Federation, simulate
from tests.support.simulation.machine import Machine
from tests.support.simulation.people import begin, configure, finish
from tests.support.ssh_keys import public_key

pytestmark = pytest.mark.ci

WRITES = {name for name, method in METHODS.items() if not method.is_read} | {
    pattern
    for pattern, route in routes().items()
    if pattern.startswith("/v1/agent/") and set(route.methods) != {"GET"}
} - {"/v1/agent/connect/authorize"}
ISSUER = Issuer()
PROVIDER = Provider()


def send(
    machine: Machine, method: str, path: str, body: Any = b"", token: str | None = None
) -> Any:
    response = machine.http(method, f"/v1/{path}", body, token)
    assert response, f"{method} {path}: {response.status} {response.body}"
    return response.json() if response.body else None


def call(machine: Machine, name: str, /, **fields: Any) -> Any:
    method = METHODS[name]
    common = {"datacenter": machine.datacenter, "token": machine.federation.token}
    common = {key: value for key, value in common.items() if hasattr(method.request, key)}

    async def rpc() -> Any:
        return await machine.agent.rpc(method, method.request(**common | fields))

    return machine.wait(rpc(), unit="agent")


def sessions(server: Machine, _name: str) -> None:
    session = server.put("/v1/session/create", {"TTL": "10s"})["ID"]
    server.put(f"/v1/session/renew/{session}")
    server.put(f"/v1/session/destroy/{session}")


def expiring_sessions(server: Machine, _name: str) -> None:
    server.http("PUT", "/v1/session/create", {"TTL": "10s"})
    server.federation.sleep(1)
    assert server.get("/v1/session/list")
    server.federation.sleep(20)
    assert not server.get("/v1/session/list"), "the session does not expire"


def data(server: Machine, name: str) -> None:
    server.put(f"/v1/kv/{name}", b"1")
    assert server.federation.until(lambda: server.http("GET", f"/v1/kv/{name}?raw"), 1).body == b"1"
    server.put("/v1/txn", [{"KV": {"Verb": "set", "Key": name}}])
    send(server, "DELETE", f"kv/{name}")
    server.federation.until(lambda: server.http("GET", f"/v1/kv/{name}").status == 404, 1)
    service = {"Service": name, "Port": 80, "Connect": {"Native": True}}
    server.put("/v1/catalog/register", {"Node": name, "Address": "10.1.9.9", "Service": service})
    server.put("/v1/coordinate/update", {"Node": name, "Coord": {"Vec": [0] * 8}})
    call(server, "Internal.AssignManualServiceVIPs", service=name, manual_vips=["10.9.9.9"])
    server.put("/v1/catalog/deregister", {"Node": name})
    query = send(server, "POST", "query", {"Name": name, "Service": {"Service": name}})
    send(server, "DELETE", f"query/{query['ID']}")
    server.put(f"/v1/event/fire/{name}")


def acls(server: Machine, name: str) -> None:
    policy = server.put(
        "/v1/acl/policy", {"Name": name, "Rules": f'key "{name}" {{policy="read"}}'}
    )
    role = server.put("/v1/acl/role", {"Name": name})
    token = server.put("/v1/acl/token", {})["AccessorID"]
    server.put(f"/v1/acl/token/{token}/clone", {})
    server.put("/v1/acl/create", {"ID": name})
    server.put(f"/v1/acl/destroy/{name}")
    server.put("/v1/acl/auth-method", {"Name": name, "Type": "jwt", "Config": ISSUER.config()})
    rule = server.put(
        "/v1/acl/binding-rule", {"AuthMethod": name, "BindType": "role", "BindName": name}
    )
    login = send(server, "POST", "acl/login", {"AuthMethod": name, "BearerToken": _jwt(server)}, "")
    send(server, "POST", "acl/logout", token=login["SecretID"])
    rows = {
        "binding-rule": rule["ID"],
        "auth-method": name,
        "token": token,
        "role": role["ID"],
        "policy": policy["ID"],
    }
    for kind, row in rows.items():
        send(server, "DELETE", f"acl/{kind}/{row}")
    server.get("/v1/acl/replication")


def _jwt(server: Machine) -> str:
    now = int(server.wall())
    return ISSUER.sign(iat=now, nbf=now, exp=now + 60)


def bootstrap(server: Machine, _name: str) -> None:
    index = server.agent.core.server.store.acl.can_bootstrap()[1]
    (server.data / "acl-bootstrap-reset").write_text(str(index))
    server.put("/v1/acl/bootstrap")


def mesh(server: Machine, name: str) -> None:
    server.put("/v1/config", {"Kind": "service-defaults", "Name": name})
    send(server, "DELETE", f"config/service-defaults/{name}")
    entry = {"Kind": "service-resolver", "Name": name}
    changes = [entry | {"Op": "upsert", "Entry": entry}]
    server.put("/v1/internal/config/transaction", {"Directory": name, "Changes": changes})
    exact = f"connect/intentions/exact?source=a&destination={name}"
    send(server, "PUT", exact, {"Action": "allow"})
    send(server, "DELETE", exact)
    server.get(f"/v1/agent/connect/ca/leaf/{name}")


def mesh_ca(server: Machine, _name: str) -> None:
    config = server.get("/v1/connect/ca/configuration")["Config"]
    bits = 256 if config.get("PrivateKeyBits") == 384 else 384
    config |= {"PrivateKeyType": "ec", "PrivateKeyBits": bits}
    server.put("/v1/connect/ca/configuration", {"Provider": "consul", "Config": config})
    server.federation.sleep(5)


def agent(server: Machine, name: str) -> None:
    server.put("/v1/agent/service/register", {"Name": name})
    server.put("/v1/agent/check/register", {"Name": name, "TTL": "1m"})
    for verb in "pass", "warn", "fail", "update":
        server.put(f"/v1/agent/check/{verb}/{name}", {"Status": "passing"})
    for enable in "true", "false":
        server.put(f"/v1/agent/maintenance?enable={enable}")
        server.put(f"/v1/agent/service/maintenance/{name}?enable={enable}")
    assert server.get(f"/v1/catalog/service/{name}")
    server.put(f"/v1/agent/check/deregister/{name}")
    server.put(f"/v1/agent/service/deregister/{name}")
    server.put(
        "/v1/agent/token/config_file_service_registration", {"Token": server.federation.token}
    )
    server.put(f"/v1/agent/join/{server.address}")
    server.put("/v1/agent/reload")


def operator(server: Machine, name: str) -> None:
    path = "/v1/operator/autopilot/configuration"
    server.put(path, server.get(path))
    key = {"Key": base64.b64encode(name.encode().ljust(32)).decode()}
    send(server, "POST", "operator/keyring", key)
    send(server, "DELETE", "operator/keyring", key)


def raft_peers(server: Machine, name: str) -> None:
    raft = server.agent.core.server.raft
    for selector in "address=10.1.9.9:8300", f"id={name}":
        deadline = server.network.kernel.now + 5
        server.wait(raft.add_nonvoter(name, "10.1.9.9:8300", deadline), unit="agent")
        send(server, "DELETE", f"operator/raft/peer?{selector}")


def machines(server: Machine, name: str) -> None:
    machine = server.federation.add("dc2", name, "client")
    for method in "PUT", "DELETE":
        send(server, method, f"operator/machines/services?node=dc2/{name}&services=web")
    call(server, "Machines.Declare", datacenter="dc2", row=_declarations(machine))
    signed = sign_retirement(
        RetireRequest(), *split_key((machine.data / AGENT_CERT_FILE).read_text())
    )
    machine.put("/v1/agent/leave")
    machine.power_off()
    server.federation["t1"].put(f"/v1/agent/force-leave/{name}")
    call(
        server.federation["t1"],
        "Machines.Retire",
        certificate=signed.certificate,
        signature=signed.signature,
        address=f"{machine.address}:8301",
    )
    call(server, "Machines.Withdraw", datacenter="dc2", target="dc2", node=name, force=True)
    server.put(f"/v1/operator/machines/revoke?node=dc2/{name}&force")


def _declarations(machine: Machine) -> Declarations:
    row = Declarations("dc2", machine.name, "", 1, (ServiceDeclaration("web", "web", 80),))
    return sign_own_row(machine.agent.core.tls.key_pem, row)


def lost_tokens(server: Machine, _name: str) -> None:
    def accessor() -> str:
        secret = json.loads((server.data / "machine-tokens.json").read_text())["secrets"]["dns"]
        return server.get("/v1/acl/token/self", secret)["AccessorID"]

    send(server, "DELETE", f"acl/token/{server.federation.until(accessor)}")
    server.federation.until(accessor)


def federation_settings(server: Machine, name: str) -> None:
    invitation = server.put("/v1/operator/federation/invitation", {"Datacenter": "dc2"})
    send(server, "DELETE", f"operator/federation/invitation/{invitation['ID']}")
    for relays in ["dc1"], []:
        server.put("/v1/operator/federation/relays", {"Relays": relays})
    call(server, "FederationState.Apply", op="upsert", state=FederationState(name))
    call(server, "Federation.Remove", target=name)
    call(server, "Federation.DiscardConflicts")
    call(server, "Federation.RepeatDeletions")
    call(server, "Machines.ReturnTokens")
    call(server, "Internal.ReplicationProblems")
    call(server, "Enrolment.GossipKeys")
    call(server.federation["t1"], "Operator.FollowPrimary")


def agent_ca(server: Machine, _name: str) -> None:
    server.run("tls ca rotate")
    tls = server.agent.core.tls
    request = SignedRequest(csr=signing_request(tls.key_pem))
    call(
        server,
        "AgentCA.Readmit",
        **asdict(sign_request(request, tls.certificate_pem + tls.key_pem)),
    )


def promotion(server: Machine, _name: str) -> None:
    for datacenter in "dc2", "dc1":
        server.federation.promote(datacenter)
        server.federation.until(server.status, 30)


def confinement(server: Machine, _name: str) -> None:
    assert not call(server, "Federation.Confine", target="dc2").refusal
    assert server.agent.core.server.context.membership.roles.is_branch("dc2")


def people(server: Machine, name: str) -> None:
    """It needs dc2 to be a branch."""
    branch = server.federation["t1"]
    with mock.patch.object(json_client, "fetch", PROVIDER.fetch):
        if not server.http("GET", "/v1/acl/auth-method/staff"):
            configure(server, PROVIDER)
        token = finish(branch, begin(branch, PROVIDER))["SecretID"]
    call(branch, "Federation.ReportDial", token=token, service="people", target="ssh")
    send(branch, "POST", "acl/logout", token=token)
    server.run("people roles")
    for role in "people-admin", "people-read":
        call(server, "People.Add", name=name, roles=(role,))
    change = SshChange(name, (public_key(name),), "contractor")
    call(server, "People.SetSshAccess", change=change)
    call(server, "People.Remove", name=name)


def entrances(server: Machine, name: str) -> None:
    federation = server.federation
    if "e1" not in federation.machines:
        federation.add("dc1", "e1", "ssh")
        rule = {"BindType": "role", "BindName": "people-dial"}
        server.put("/v1/acl/binding-rule", {"AuthMethod": "staff", **rule})
    token = Entrance(federation["e1"]).token
    person = f"{name}@example.com"
    change = SshChange(person, (public_key(person),), "people", auth_method="staff")
    call(server, "People.SetSshAccess", change=change)
    with mock.patch.object(json_client, "fetch", PROVIDER.fetch):
        url = send(server, "POST", "entrance/auth-url", {"Person": person}, token)["AuthURL"]
        state, code = PROVIDER.authorize(url, email=person)
        body = {"Person": person, "State": state, "Code": code}
        send(server, "POST", "entrance/callback", body, token)


def connections(server: Machine, name: str) -> None:
    """It needs the machine that `entrances` has added."""
    now_ns = int(server.wall() * 1e9)
    row = RecordedConnection(0, "contractor", "SHA256:key", "192.0.2.7:1", "plc", 502, now_ns)
    delivery = ConnectionDelivery(1, 1, (ConnectionPage(name, now_ns, (row,)),))
    token = Entrance(server.federation["e1"]).token
    call(server, "Entrance.Record", token=token, delivery=delivery)


def alerts(server: Machine, _name: str) -> None:
    send(server, "PUT", "operator/federation/test-alerts")


def leadership(server: Machine, _name: str) -> None:
    federation = server.federation
    if len(federation.servers("dc1")) == 1:
        federation.add_datacenter("dc1", s2="server", s3="server")
    send(server, "POST", "operator/raft/transfer-leader")
    federation.sleep(2)


def peering(server: Machine, name: str) -> None:
    other = server.federation["p1"]
    token = send(other, "POST", "peering/token", {"PeerName": name})
    send(server, "POST", "peering/establish", {"PeerName": name, **token})
    for side in server, other:
        send(side, "DELETE", f"peering/{name}")
    server.federation.sleep(2)


def introductions(server: Machine, name: str) -> None:
    other = server.federation["p1"]
    for method in "AutoConfig.Enrol", "AutoConfig.Request", "AutoConfig.InitialConfiguration":
        call(other, method, node=f"{name}-{len(method)}", jwt=_jwt(other))
    domain = other.get("/v1/connect/ca/roots")["TrustDomain"]
    uri = x509.UniformResourceIdentifier(f"spiffe://{domain}/agent/client/dc/dc1/id/{name}")
    request = x509.CertificateSigningRequestBuilder(x509.Name([]))
    request = request.add_extension(x509.SubjectAlternativeName([uri]), critical=False)
    call(
        other,
        "AutoEncrypt.Sign",
        csr=request.sign(ISSUER.key, SHA256()).public_bytes(Encoding.PEM).decode(),
    )


def add_other_cluster(federation: Federation) -> None:
    static = {
        "jwt_validation_pub_keys": ISSUER.config()["JWTValidationPubKeys"],
        "bound_audiences": ["consul"],
    }
    rules = {"authorization": {"enabled": True, "static": static}}
    machine = start_plain_server(federation, auto_config=rules, acl={"enabled": True})
    first = call(machine, "ACL.Bootstrap", token="").id  # it works only once
    machine.put("/v1/acl/create", {"ID": federation.token, "Type": "management"}, first)


STEPS = (
    expiring_sessions, sessions, data, acls, bootstrap, mesh, agent, operator, raft_peers, peering,
    introductions, lost_tokens, promotion, agent_ca, mesh_ca, machines, federation_settings, leadership,
    confinement, people, alerts, entrances, connections,
)  # fmt: skip


@pytest.fixture
def federation() -> Iterator[Federation]:
    with simulate() as simulated:
        yield simulated
        print(simulated.journal.summary())


@pytest.mark.nightly
@pytest.mark.timeout(900)
def test_every_write_is_completed_at_whichever_await_its_caller_is_cancelled(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    canceller = Canceller(monkeypatch)
    (server,) = federation.add_datacenter("dc1", s1="server,gateway")
    federation.add_datacenter("dc2", t1="server,gateway")
    add_other_cluster(federation)
    names = (f"name{number}" for number in count())
    for step in STEPS:
        before = -1
        while canceller.cancelled.total() > before:
            before = canceller.cancelled.total()
            step(server, next(names))
            assert not canceller.interrupted
    missing = sorted(WRITES - canceller.succeeded)
    assert not missing, f"add a step that makes these writes succeed: {missing}"
    assert not federation.journal.crashes


def test_without_the_shield_writes_are_interrupted_and_a_session_never_expires(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    (server,) = federation.add_datacenter("dc1", s1="server")
    monkeypatch.setattr(WriteShield, "run", lambda _shield, write, *_: write())
    canceller = Canceller(monkeypatch)
    with pytest.raises(AssertionError, match="does not expire"):
        expiring_sessions(server, "")
    server.http("PUT", "/v1/agent/service/register", {"Name": "web"})
    assert {"Session.Apply at await 0", "/v1/agent/service/register at await 0"} <= set(
        canceller.interrupted
    )
