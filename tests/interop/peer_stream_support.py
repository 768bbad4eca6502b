"""Peered datacenters of either program, without Envoy. They have default deny and mutual TLS."""

from typing import Any

from tests.interop.acl_support import acl_ready, acls, call_json
from tests.interop.agent_support import KEEP_DEAD, AgentProcess, Agents, until
from tests.support.certs import TestAuthority


class Side:
    """One datacenter. It calls the other side `peer`. Requests go to its first server."""

    def __init__(self, agents: Agents, name: str, *commands: tuple[str, ...]) -> None:
        (path := agents.path / name).mkdir()
        self.name = name
        self.servers: list[AgentProcess] = []
        authority = TestAuthority(path)
        for number, command in enumerate(commands):
            files = authority.server(f"{name}{number}", name)
            tls = {"ca_file": files.ca, "cert_file": files.certificate, "key_file": files.key}
            server = agents.server(
                command, f"{name}{number}", datacenter=name, bootstrap_expect=len(commands),
                retry_join=[server.address for server in self.servers], disable_update_check=True,
                tls={"defaults": tls | {"verify_incoming": True, "verify_outgoing": True}},
                autopilot=KEEP_DEAD, **acls() | {"primary_datacenter": name},
            )  # fmt: skip
            self.servers.append(server)
        acl_ready(self.servers[0])
        until(lambda: len(self.call("GET", "catalog/service/consul")) == len(commands))
        until(lambda: self.call("GET", "connect/ca/roots")["Roots"])

    def call(self, method: str, path: str, body: Any = None) -> Any:
        return call_json(self.servers[0], method, f"/v1/{path}", body)

    def token(self, **fields: Any) -> str:
        response = self.call("POST", "peering/token", {"PeerName": "peer", **fields})
        return str(response["PeeringToken"])

    def establish(self, token: str, name: str = "peer") -> None:
        self.call("POST", "peering/establish", {"PeerName": name, "PeeringToken": token})

    def state(self) -> str:
        return next((row["State"] for row in self.call("GET", "peerings")), "")

    def export(self, port: int) -> None:
        """Exports a service that has the name of this datacenter."""
        service = {"Service": self.name, "Port": port}
        self.call("PUT", "catalog/register", {"Node": "n", "Address": "::1", "Service": service})
        services = [{"Name": self.name, "Consumers": [{"Peer": "peer"}]}]
        entry = {"Kind": "exported-services", "Name": "default", "Services": services}
        self.call("PUT", "config", entry)

    def imported_ports(self, other: Side) -> list[int]:
        rows = self.call("GET", f"health/service/{other.name}?peer=peer")
        return [row["Service"]["Port"] for row in rows]

    def rotate_ca(self, bits: int) -> None:
        config = {"Provider": "consul", "Config": {"PrivateKeyBits": bits, "PrivateKeyType": "ec"}}
        self.call("PUT", "connect/ca/configuration", config)

    def assert_no_crash(self) -> None:
        for server in self.servers:
            assert not any(word in server.log() for word in ("Traceback", "panic")), server.name


def changes_arrive(first: Side, second: Side, port: int) -> None:
    """Waits until each side has the other's service with this port, and calls the peering active."""
    first.export(port)
    second.export(port)
    until(lambda: first.imported_ports(second) == second.imported_ports(first) == [port])
    until(lambda: first.state() == second.state() == "ACTIVE")


def deletion_arrives(deleting: Side, other: Side) -> None:
    deleting.call("DELETE", "peering/peer")
    until(lambda: (deleting.state(), other.state()) == ("", "TERMINATED"))
    until(lambda: not other.imported_ports(deleting))
    assert not deleting.imported_ports(other)
    deleting.assert_no_crash()
    other.assert_no_crash()
