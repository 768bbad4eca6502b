"""A secure datacenter with a server of either program, and a client agent of each.

Gossip is encrypted, clients get their certificates by `auto_encrypt`, and ACLs deny by default. Agents and
services have only the tokens of their identities.
"""

import base64
import uuid
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from tests.interop.acl_support import acl_ready, acls, call_json
from tests.interop.agent_support import OURS, STEADY, AgentProcess, Agents, current, until
from tests.support.certs import TestAuthority

PROGRAMS = ("consul", "proconsul")
READ_CATALOG = 'service_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }\n'


def command_of(program: str) -> tuple[str, ...]:
    return OURS if program == "proconsul" else current()


def fixed_id(name: str) -> str:
    """Returns a UUID that is the same in all datacenters, so that their responses can be compared."""
    return str(uuid.uuid5(uuid.NAMESPACE_DNS, name))


class Datacenter:
    def __init__(self, agents: Agents, program: str, **config: Any) -> None:
        self.agents = agents
        self._authority = TestAuthority(agents.path)
        self.server = acl_ready(self.add_server(program, "s1", **config))
        rules = 'service_prefix "d" { policy = "read" }\nnode_prefix "" { policy = "read" }'
        self.token("default", rules + '\nquery_prefix "" { policy = "read" }')
        self.clients = {name: self._client(name) for name in PROGRAMS}
        """By their program, which is also their node's name."""
        for name, client in self.clients.items():
            until(lambda: call_json(client, "GET", f"/v1/catalog/node/{name}")["Node"]["Meta"])  # noqa: B023 - it is called immediately

    def put(self, path: str, body: Any = None) -> Any:
        return call_json(self.server, "PUT", f"/v1/{path}", body)

    def token(self, name: str, rules: str = "", **fields: Any) -> str:
        """Creates a token, and returns its secret, which is `fixed_id(name)`."""
        if rules:
            self.put("acl/policy", {"Name": name, "Rules": rules})
            fields["Policies"] = [{"Name": name}]
        ids = {"SecretID": fixed_id(name), "AccessorID": fixed_id(f"accessor of {name}")}
        return str(self.put("acl/token", ids | fields)["SecretID"])

    def add_server(self, program: str, name: str, **config: Any) -> AgentProcess:
        files = self._authority.server(name, "dc1")
        self._ca_file = files.ca
        return self.agents.server(
            command_of(program), name, cert_file=files.certificate, key_file=files.key,
            verify_incoming_rpc=True, auto_encrypt={"allow_tls": True}, connect={"enabled": True},
            **self._common(name), **acls(), **config,
        )  # fmt: skip

    def _client(self, name: str) -> AgentProcess:
        token = self.token(name, NodeIdentities=[{"NodeName": name, "Datacenter": "dc1"}])
        config = self._common(name) | acls() | {"auto_encrypt": {"tls": True}}
        config["acl"]["tokens"] = {"agent": token, "default": fixed_id("default")}
        return self.agents.client(command_of(name), name, self.server, **config)

    def _common(self, name: str) -> dict[str, Any]:
        return {
            "node_id": fixed_id(f"node {name}"),
            "encrypt": base64.b64encode(bytes(range(32))).decode(),
            "ca_file": self._ca_file,
            "verify_outgoing": True,
            "verify_server_hostname": True,
            "disable_update_check": True,
            "ports": {"grpc": 8502, "grpc_tls": -1},
            "performance": STEADY,
        }


@contextmanager
def datacenter(path: Path, program: str, **config: Any) -> Iterator[Datacenter]:
    with closing(Agents(path)) as agents:
        yield Datacenter(agents, program, **config)
        for agent in agents.all:
            assert not any(word in agent.log() for word in ("Traceback", "panic")), agent.name
