"""A server and a client with TLS and default deny, and the objects that the references' examples name."""

import http.client
import json
import re
import uuid
from collections.abc import Sequence
from contextlib import closing
from typing import Any, NamedTuple

from proconsul.cluster import tls_files
from proconsul.domain.enrolment.agent_ca import AgentName
from proconsul.domain.enrolment.invitations import InvitationLine
from proconsul.domain.enrolment.machines import Applicant
from proconsul.enrolment.client import enrol
from proconsul.interfaces.http import routes
from proconsul.interfaces.http.operation import ApiOperation
from proconsul.pki import agent_ca
from proconsul.pki.gossip_keys import new_gossip_key
from scripts.references.routes import example_target
from tests.interop.acl_support import MASTER, acl_ready, acls, call, call_json
from tests.interop.agent_support import OURS, STEADY, Agents, until
from tests.support.blocking import run_blocking
from tests.support.issuer_support import Issuer, public_pem

OPERATIONS = {operation.route: operation for operation in routes.OPERATIONS}
SUBJECTS = {
    "the agent": "app1",
    "the node": "app1",
    "any node": "app1",
    "the node that is written": "legacy1",
    "the service": "web",
    "any service": "web",
    "its proxy": "web-proxy",
    "each other service that it names": "shop",
    "the destination": "db",
    "the gateway": "ingress",
    "the API gateway": "edge",
    "the terminating gateway": "egress",
    "the mesh gateway": "mesh-gateway",
    "the key": "app/color",
    "the whole prefix": "prices/",
    "the event": "deploy",
    "the query": "nearest",
}
"""The name in the examples for each subject of a permission. Rules are for exactly these names."""
ONLY_ON_SERVERS = ("/v1/internal/federation-status",)
STREAMS = ("/v1/agent/monitor", "/v1/agent/metrics/stream")
WEB_2 = {"Name": "web", "ID": "web-2", "Check": {"TTL": "1h", "Status": "passing"}}
EXPORTS = {
    "Kind": "exported-services",
    "Name": "default",
    "Services": [{"Name": "web", "Consumers": [{"Peer": "acme"}]}],
}
INGRESS = {
    "Kind": "ingress-gateway",
    "Name": "ingress",
    "Listeners": [{"Port": 8080, "Protocol": "http", "Services": [{"Name": "web"}]}],
}


class Reply(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    def __repr__(self) -> str:
        return f"{self.status} {self.body[:300]!r}"


def rule_of(permission: str) -> str:
    """Converts `service:read on the gateway` to HCL."""
    needed, _, subject = permission.partition(" on ")
    resource, access = needed.split(":")
    if not subject:
        return f'{resource} = "{access}"'
    if resource == "intention":
        return f'service "{SUBJECTS[subject]}" {{ policy = "deny", intentions = "{access}" }}'
    if subject.startswith("all "):
        return f'{resource}_prefix "" {{ policy = "{access}" }}'
    if subject.endswith(" prefix"):
        return f'{resource}_prefix "{SUBJECTS[subject]}" {{ policy = "{access}" }}'
    return f'{resource} "{SUBJECTS[subject]}" {{ policy = "{access}" }}'


class DocumentedObjects:
    def __init__(self, agents: Agents, command: tuple[str, ...] = OURS) -> None:
        self._issuer = Issuer()
        self._tokens: dict[tuple[str, ...], str] = {}
        self._gossip_key = new_gossip_key()
        config = acls(agent=MASTER) | {
            "agent_ca": {"enabled": True},
            "audit": {"enabled": True, "sink": {"file": {"path": "audit.json"}}},
            "connect": {"enabled": True},
            "encrypt": self._gossip_key,
            "telemetry": {
                "prometheus_retention_time": "1h",
                "disable_hostname": True,
                "enable_host_metrics": True,
            },
        }
        self.server = agents.make(
            command, "server1", server=True, bootstrap=True, performance=STEADY, **config
        )
        self.client = agents.make(command, "app1", retry_join=[self.server.address], **config)
        # Any HTTP server will do as the backend for metrics: this one responds with an empty list.
        backend = {"base_url": f"http://{self.server.address}:8500/v1/health/node"}
        self.client.config["ui_config"] = {"enabled": True, "metrics_proxy": backend}
        name = AgentName("dc1", "server1", True, (self.server.address,))
        tls_files.create_first(self.server.path / "data", name=name)
        acl_ready(self.server.start())
        self._enrol()
        acl_ready(self.client.start())
        self._fill()

    def _enrol(self) -> None:
        invite = OPERATIONS["PUT /v1/operator/federation/invitation"]
        line = until(lambda: call_json(self.server, "PUT", invite.path, invite.example_body))[
            "Line"
        ]
        key = agent_ca.new_key()
        address = (self.client.address, 8301)
        applicant = Applicant("app1", ("client",), address, agent_ca.signing_request(key))
        enrolment = run_blocking(enrol(InvitationLine.parse(line), applicant, ()))
        tls_files.install_enrolment(self.client.path / "data", key, enrolment)

    def _fill(self) -> None:
        proxy = {"DestinationServiceName": "web"}
        for service in (
            WEB_2 | {"ID": "web-1"},
            {"Name": "web-proxy", "Kind": "connect-proxy", "Port": 21000, "Proxy": proxy},
            {"Name": "ingress", "Kind": "ingress-gateway", "Port": 8080},
            {
                "Name": "mesh-gateway",
                "Kind": "mesh-gateway",
                "Port": 8443,
                "Meta": {"consul-wan-federation": "1"},
            },
        ):
            self.admin("PUT agent/service/register", service)
        self.admin("PUT config", {"Kind": "proxy-defaults", "Config": {"protocol": "http"}})
        self.admin("PUT config", INGRESS)
        self.admin(
            "PUT connect/intentions/exact?source=ingress&destination=web", {"Action": "allow"}
        )
        self.admin("PUT acl/policy", {"Name": "web"})
        self.admin("PUT acl/role", {"Name": "web"})
        until(lambda: len(self.admin("GET catalog/node/app1")["Services"]) == 4)
        until(lambda: "serfHealth" in str(self.admin("GET health/node/app1")))
        self.run("PUT /v1/coordinate/update")
        self.run("PUT /v1/event/fire/:event")

    def admin(self, request: str, body: Any = None) -> Any:
        """Sends a request such as `GET acl/tokens` with the management token."""
        method, path = request.split()
        return call_json(self.client, method, f"/v1/{path}", body)

    def run(self, name: str) -> Any:
        """Sends the example of an operation with the management token."""
        operation = OPERATIONS[name]
        return call_json(
            self.client,
            operation.method,
            example_target(operation),
            self._expand(operation.example_body),
        )

    def token(self, permissions: Sequence[str]) -> str:
        """Returns a token with nothing but these permissions."""
        rules = tuple(map(rule_of, permissions))
        if rules not in self._tokens:
            policy = self.admin(
                "PUT acl/policy", {"Name": uuid.uuid4().hex, "Rules": "\n".join(rules)}
            )
            token = self.admin("PUT acl/token", {"Policies": [{"ID": policy["ID"]}]})
            self._tokens[rules] = token["SecretID"]
        return self._tokens[rules]

    def send(self, method: str, target: str, body: bytes, token: str) -> Reply:
        agent = self.server if target.startswith(ONLY_ON_SERVERS) else self.client
        with closing(http.client.HTTPConnection(agent.address, 8500, timeout=60)) as connection:
            connection.request(method, target, body or None, {"X-Consul-Token": token})
            with connection.getresponse() as response:
                is_endless = response.status == 200 and target.startswith(STREAMS)
                return Reply(
                    response.status, response.headers, b"" if is_endless else response.read()
                )

    def prepare(self, operation: ApiOperation) -> tuple[str, bytes]:
        """Restores what the example needs, which others may have changed. Returns its target and body."""
        path = operation.path
        if (
            "web-2" in example_target(operation) + operation.example_body
            or "/agent/health/" in path
        ):
            call(self.client, "PUT", "/v1/agent/service/deregister/web-2")
            self.admin("PUT agent/service/register", WEB_2)
        elif path.startswith("/v1/kv/"):
            self.run("PUT /v1/kv/:key")
        elif path.startswith("/v1/config/"):
            self.run("PUT /v1/config")
        elif path.startswith("/v1/session/"):
            self.run("PUT /v1/session/create")
        elif path.startswith("/v1/connect/intentions"):
            self.admin("DELETE connect/intentions/exact?source=shop&destination=db")
            intention = {"SourceName": "shop", "DestinationName": "db", "Action": "allow"}
            self.admin("POST connect/intentions", intention)
        elif path.startswith("/v1/peering/:"):
            self.run("POST /v1/peering/token")
        elif path == "/v1/internal/ui/exported-services":
            self.run("POST /v1/peering/token")
            self.admin("PUT config", EXPORTS)
        elif path.startswith("/v1/query"):
            for query in self.admin("GET query"):
                self.admin(f"DELETE query/{query['ID']}")
            if operation.method != "POST":
                self.run("POST /v1/query")
        elif "/remove/" in path and operation.method != "DELETE":
            until(lambda: self.admin("PUT operator/federation/invitation", {"Datacenter": "dc2"}))
        elif re.match("/v1/acl/(auth-method|binding-rule|log)", path):
            self.run("PUT /v1/acl/auth-method")
            self.run("PUT /v1/acl/binding-rule")
        if operation.example_body == "@backup.snap":
            return path, self.send("GET", "/v1/snapshot", b"", MASTER).body
        return self._expand(example_target(operation)), self._expand(
            operation.example_body
        ).encode()

    def _expand(self, example: str) -> str:
        return re.sub(r"\$([A-Z_]+)", lambda variable: self._value(variable[1]), example)

    def _legacy_accessor(self) -> str:
        """The leader assigns it in the background."""
        secret = self.run("PUT /v1/acl/create")["ID"]
        return until(
            lambda: call_json(self.client, "GET", "/v1/acl/token/self", token=secret)["AccessorID"]
        )

    def _value(self, variable: str) -> str:
        """Returns the value of a variable in an example. Objects are new, so that it may delete them."""
        admin = self.admin
        run = self.run
        named = {"Name": uuid.uuid4().hex}
        makers = {
            "ACCESSOR_ID": lambda: admin("PUT acl/token", {})["AccessorID"],
            "ADDRESS": lambda: self.server.address,
            "DATACENTER": lambda: "dc1",
            "INTENTION_ID": lambda: run("GET /v1/connect/intentions/exact")["ID"],
            "INVITATION_ID": lambda: run("PUT /v1/operator/federation/invitation")["ID"],
            "JWT": self._issuer.sign,
            "LEGACY_ACCESSOR": self._legacy_accessor,
            "LEGACY_SECRET": lambda: run("PUT /v1/acl/create")["ID"],
            "NEW_KEY": lambda: self._gossip_key,
            "OLD_KEY": new_gossip_key,
            "POLICY_ID": lambda: admin("PUT acl/policy", named)["ID"],
            "PUBLIC_KEY": lambda: json.dumps(public_pem(self._issuer.key))[1:-1],
            "QUERY_ID": lambda: admin("GET query")[0]["ID"],
            "ROLE_ID": lambda: admin("PUT acl/role", named)["ID"],
            "ROOT_ID": lambda: admin("GET operator/agent-ca")["Roots"][0],
            "RULE_ID": lambda: run("PUT /v1/acl/binding-rule")["ID"],
            "SECRET_ID": lambda: self.token([]),
            "SESSION_ID": lambda: run("PUT /v1/session/create")["ID"],
            "TRUST_DOMAIN": lambda: admin("GET connect/ca/roots")["TrustDomain"],
        }
        return makers[variable]()
