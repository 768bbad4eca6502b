"""Builds a federation with all optional features, from real machines or from simulated ones.

dc1 is the primary, and relays together with dc2. The branch dc3 and the full member dc4 are outbound-only.
dc9 is a peer of dc1. In each of them, `web` calls `api` in all datacenters that it can reach.
"""

import json
import re
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from proconsul.domain.acl.branch_secrets import derive_secret
from tests.support.edge_entries import gateway, http_route, rule, tcp_route
from tests.support.everything.options import OPTIONS, config_entries
from tests.support.extension_entries import authz, defaults

PEER = "dc9"
EXPORT = "services export -name api -consumer-peers acme"
EDGE_PORT = 7000
EDGE_COMMAND = "connect envoy -gateway=api -register -service edge"
EDGE_TOKEN = {
    "TemplatedPolicies": [
        {"TemplateName": "builtin/api-gateway", "TemplateVariables": {"Name": "edge"}}
    ]
}
CALLERS = ("web", "job", "edge", "branches:web", "peer:acme/web")
"""The sources that may call `api`."""
SITES = {"dc1": "c1", "dc2": "t1", "dc3": "u1", "dc4": "v1"}
"""The machine that runs `web` and `api` in each datacenter."""


def edge_entries(protocol: str) -> list[dict[str, Any]]:
    """Returns a gateway and its route to `api`."""
    route = tcp_route("api", "api") if protocol == "tcp" else http_route("api", rule("api"))
    return [gateway({"Name": protocol, "Port": EDGE_PORT, "Protocol": protocol}), route]


class Placement(NamedTuple):
    datacenter: str
    roles: str
    invitation: str | None = ""
    """Further options of `federation invite`, or None for the machine that founds a cluster."""
    setup: str = ""


MACHINES = {
    "s1": Placement("dc1", "server,gateway", None),
    "r1": Placement("dc1", "server", setup="-read-replica"),
    "c1": Placement("dc1", "client"),
    "t1": Placement("dc2", "server,gateway"),
    "c2": Placement("dc2", "client"),
    "u1": Placement("dc3", "server,gateway", "-branch -outbound-only -often-offline"),
    "v1": Placement("dc4", "server,gateway", "-full -outbound-only"),
    "p1": Placement(PEER, "server,gateway", None),
}


class Machines(Protocol):
    """The machines of `MACHINES`, each of which a method takes by its name."""

    spread_s: float
    """The time that the documents' "within seconds" stands for."""

    def directory(self, name: str) -> Path:
        """Returns the directory for `setup -dir`."""

    def set_up(self, name: str, options: str) -> None:
        """Runs `setup`, adds the settings of all options, and starts the agent and the gateway."""

    def run(self, name: str, command: str, token: str) -> str:
        """Returns the output of `proconsul COMMAND`. Raises `AssertionError` if it fails."""

    def http(self, name: str, method: str, path: str, body: str, token: str) -> tuple[int, str]:
        """Returns the status and the body of the local agent's response."""

    def start(self, name: str, command: str) -> None:
        """Starts `proconsul COMMAND` in the background."""

    def serve(self, name: str, port: int) -> None:
        """Starts an application whose responses contain the machine's name."""

    def call(self, name: str, port: int) -> str:
        """Returns the response on a new connection to a local port, or "" if it fails."""

    def connect(self, name: str, port: int) -> Callable[[], str]:
        """Returns a function that does the same as `call`, but always on one connection."""

    def sleep(self, seconds: float) -> None: ...

    def until(self, condition: Callable[[], Any]) -> Any:
        """Returns the first true result. A failed assertion counts as false."""


class Route(NamedTuple):
    """A caller's local port that leads to `api` in the datacenter `target`."""

    machine: str
    service: str
    target: str
    port: int

    @property
    def source(self) -> str:
        return MACHINES[self.machine].datacenter


class Profile:
    """The operator of the federation and of its peer."""

    def __init__(self, machines: Machines, protocol: str = "tcp") -> None:
        """`protocol` is that of `api`. With "http", its application also is its external authorizer."""
        self.protocol = protocol
        self.machines = machines
        self.routes: list[Route] = []
        self.members = [name for name, row in MACHINES.items() if row.datacenter != PEER]
        self.branches = {"dc3"}

    def secret_at(self, name: str, secret: str) -> str:
        """Returns the secret by which a machine knows a global token."""
        datacenter = MACHINES[name].datacenter
        return derive_secret(secret, datacenter, 0) if datacenter in self.branches else secret

    def token_file(self, name: str, kind: str) -> str:
        return (self.machines.directory(name) / "config/tokens" / kind).read_text().strip()

    def management(self, name: str) -> str:
        return self.secret_at(name, self.token_file("p1" if name == "p1" else "s1", "management"))

    def run(self, command: str, at: str = "c1") -> str:
        """Runs a command with the management token, by default through a client of the primary."""
        return self.machines.run(at, command, self.management(at))

    def api(self, method: str, path: str, body: Any = None, at: str = "c1") -> Any:
        """Returns the JSON of a request that must succeed."""
        sent = "" if body is None else json.dumps(body)
        status, text = self.machines.http(at, method, f"/v1/{path}", sent, self.management(at))
        assert status == 200, f"{at}: {method} {path}: {status} {text}"
        return json.loads(text or "null")

    def working(self, routes: Iterable[Route]) -> set[Route]:
        """Makes one call on each route, and returns those that reach their target."""
        call = self.machines.call
        return {row for row in routes if SITES[row.target] in call(row.machine, row.port)}

    def await_calls(self) -> None:
        pending = set(self.routes)

        def all_have_worked() -> bool:
            pending.difference_update(self.working(sorted(pending)))
            assert not pending, f"allowed calls fail: {sorted(pending)}"
            return True

        self.machines.until(all_have_worked)

    def build(self) -> None:
        for name in MACHINES:
            self._add_machine(name)
            if name == "t1":
                self.machines.until(partial(self.run, "federation relays dc1 dc2"))
        for entry in config_entries(OPTIONS):
            self.api("PUT", "config", entry)
            self.api("PUT", "config", entry, at="p1")
        if self.protocol == "http":
            authorizer = authz("Http", {"URI": "127.0.0.1:8080", "Timeout": "10s"})
            self.api("PUT", "config", defaults("api", authorizer, Meta={"branches": "*"}))
        self.allow(*CALLERS)
        for name in SITES.values():
            self.machines.serve(name, 8080)
            self.add_service(name, "api", "-port 8080")
            self._add_caller(name, "web", list(SITES))
        self._add_caller("c2", "web", list(SITES))
        self._add_caller("c2", "job", list(SITES))
        self._add_peer()
        self._add_edge()
        self._share_keys()
        self.await_calls()

    def _share_keys(self) -> None:
        self.api("PUT", "kv/prices/milk", 119)
        entry = {"Kind": "shared-keys", "Name": "prices", "Prefix": "prices/", "Datacenters": ["*"]}
        self.api("PUT", "config", entry)
        for name in ("c2", *SITES.values()):
            assert (
                self.machines.until(partial(self.api, "GET", "kv/prices/milk?raw", at=name)) == 119
            )

    def allow(self, *sources: str) -> None:
        for source in sources:
            self.run(f"intention create -replace {source} api")

    def invite(self, datacenter: str, options: str) -> str:
        command = f"federation invite {options} {datacenter}"
        output = self.machines.until(partial(self.run, command, at="s1"))
        return re.findall(r"proconsul\d_\S+", output)[0]

    def _add_machine(self, name: str) -> None:
        datacenter, roles, invitation, options = MACHINES[name]
        if invitation is not None:
            options += " -join " + self.invite(datacenter, f"{invitation} -role {roles}")
        self.machines.set_up(name, options)
        check = "service:mesh-gateway" if "gateway" in roles else "serfHealth"

        def is_ready() -> bool:
            observer = name if invitation is None else "s1"
            rows = self.api("GET", f"health/node/{name}?dc={datacenter}", at=observer)
            return any(row["CheckID"] == check and row["Status"] == "passing" for row in rows)

        self.machines.until(is_ready)

    def add_service(self, name: str, service: str, options: str) -> None:
        """Grants the name, adds the service without a token, and starts its sidecar."""
        datacenter = MACHINES[name].datacenter
        issuer = name if datacenter in (PEER, *self.branches) else "c1"
        self.run(f"machines grant {datacenter}/{name} {service}", at=issuer)
        if datacenter not in self.branches:
            options += " -separate"
        command = f"services add -dir {self.machines.directory(name)} {options} {service}"
        output = self.machines.until(partial(self.machines.run, name, command, ""))
        self.machines.start(name, re.findall(r"connect envoy .*", output)[0])

    def _add_caller(self, name: str, service: str, targets: Sequence[str], via: str = "") -> None:
        upstreams = []
        for target in targets:
            port = 5000 + len(self.routes)
            self.routes.append(Route(name, service, target, port))
            upstreams.append(f"-upstream api.{via or target}:{port}")
        self.add_service(name, service, " ".join(upstreams))

    def _add_peer(self) -> None:
        token = self.run("peering generate-token -name acme").split()[-1]
        establish = f"peering establish -name centre -peering-token {token}"
        self.machines.until(partial(self.run, establish, at="p1"))
        self.run(EXPORT)
        self._add_caller("p1", "web", ["dc1"], via="centre.peer")

    def _add_edge(self) -> None:
        for entry in edge_entries(self.protocol):
            self.api("PUT", "config", entry)
        token = self.api("PUT", "acl/token", EDGE_TOKEN)["SecretID"]
        self.machines.start("c1", f"{EDGE_COMMAND} -token {token}")
        self.routes.append(Route("c1", "edge", "dc1", EDGE_PORT))
