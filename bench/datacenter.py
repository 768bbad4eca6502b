"""A datacenter as in production: three servers, a client agent, TLS, encrypted gossip and default deny."""

import json
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from bench import beside
from bench.table.quorum import Quorum, fill_keys, put, transact
from tests.support.certs import CertificateFiles, TestAuthority

SERVICES = 1000
INSTANCES = 5
NODES = 500
"""The services are named `s0` and so on. Each has INSTANCES instances, and each node runs ten."""
APPLICATION = "0c2e6a52-83f4-4b0b-8f55-7d1e3a9b4c02"
"""The token of the loads. It is also the client's default token, which DNS uses."""
RULES = """key_prefix "" { policy = "write" }
service_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }"""
_GOSSIP_KEY = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s="


@dataclass(frozen=True, slots=True)
class Datacenter:
    """The running agents of one program."""

    servers: Quorum
    client: beside.Running
    client_config: dict[str, object]

    @property
    def agents(self) -> tuple[beside.Running, ...]:
        """The servers, then the client."""
        return (*self.servers.members, self.client)


def secured(files: CertificateFiles) -> dict[str, object]:
    """Returns the settings for mutual TLS, encrypted gossip and default deny."""
    return {"ca_file": files.ca, "cert_file": files.certificate, "key_file": files.key,
            "verify_incoming": True, "verify_outgoing": True, "verify_server_hostname": True,
            "encrypt": _GOSSIP_KEY, "primary_datacenter": "dc1", **beside.ACL}  # fmt: skip


@contextmanager
def datacenter(
    program: beside.Program, network: str, *, mesh: bool = False
) -> Iterator[Datacenter]:
    """Runs servers at `network`.1 to .3 and a client at .4, with keys and services. Raises SystemExit."""
    hosts = [f"{network}.{number}" for number in (1, 2, 3)]
    common = {"retry_join": hosts, "retry_interval": "1s"}
    if mesh:
        common["connect"] = {"enabled": True}
    with ExitStack() as stack:
        authority = TestAuthority(Path(stack.enter_context(tempfile.TemporaryDirectory())))
        role = {"server": True, "bootstrap_expect": 3, **secured(authority.server("s", "dc1"))}
        servers = Quorum(
            tuple(stack.enter_context(beside.agent(program, h, role | common)) for h in hosts)
        )
        beside.until(lambda: all(map(beside.leads, hosts)), f"{program.name} elects a leader")
        _fill(servers.leader())
        tokens = {"agent": beside.MASTER, "default": APPLICATION}
        role = {**secured(authority.client("dc1")), "acl": beside.ACL["acl"] | {"tokens": tokens}}
        role["dns_config"] = {"use_cache": True}  # Consul answers by itself only with this
        client = stack.enter_context(beside.agent(program, f"{network}.4", role | common))
        beside.until(lambda: beside.leads(client.host), f"the client of {program.name} joins")
        yield Datacenter(servers, client, role | common)


def check(service: int, instance: int, output: str = "") -> dict[str, object]:
    """Returns the operation of a transaction that sets the check of an instance."""
    name = f"s{service}"
    row = {"Node": _node(service, instance), "CheckID": name, "Name": name, "ServiceID": name,
           "Status": "passing", "Output": output}  # fmt: skip
    return {"Check": {"Verb": "set", "Check": row}}


def _node(service: int, instance: int) -> str:
    return f"n{(service * INSTANCES + instance) % NODES}"


def write_policy(host: str, name: str, rules: str) -> None:
    """Creates an ACL policy at a server that has just started. Raises SystemExit."""
    # Consul 1.8 refuses this in its first seconds, until it has left the legacy mode of ACLs.
    policy = json.dumps({"Name": name, "Rules": rules}).encode()
    beside.until(
        lambda: (
            beside.request(host, "PUT", "/v1/acl/policy", policy, token=beside.MASTER)[0] == 200
        ),
        "a policy is written",
    )


def _fill(host: str) -> None:
    write_policy(host, "application", RULES)
    put(host, "/v1/acl/token", {"SecretID": APPLICATION, "Policies": [{"Name": "application"}]})
    fill_keys(host)
    nodes = ({"Node": f"n{n}", "Address": f"10.1.{n >> 8}.{n & 255}"} for n in range(NODES))
    transact(host, [{"Node": {"Verb": "set", "Node": node}} for node in nodes])
    instances = [divmod(number, INSTANCES) for number in range(SERVICES * INSTANCES)]
    transact(host, [_service(*instance) for instance in instances])
    transact(host, [check(*instance) for instance in instances])


def _service(service: int, instance: int) -> dict[str, object]:
    row = {"Service": f"s{service}", "ID": f"s{service}", "Port": 80, "Tags": ["a", "b"],
           "Meta": {"version": "1.2.3"}, "Weights": {"Passing": 1, "Warning": 1}}  # fmt: skip
    return {"Service": {"Verb": "set", "Node": _node(service, instance), "Service": row}}
