"""One real agent for a test. It needs neither root nor Envoy, and keeps its state in memory.

docs/how-to/python.md#test-your-program is its manual. The names in `__all__` are public.
"""

import sys
import uuid
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from proconsul.client import ApiError, Client, ConnectionSettings
from proconsul.dev.ports import borrowed_ports
from proconsul.dev.process import Process, end_all
from proconsul.dev.programs import Programs
from proconsul.dev.spec import WorldError
from proconsul.dev.waiting import Missing, until
from proconsul.dev.world import World

__all__ = ["DevAgent", "running_agent"]

READY_S = 60.0
LOG_LINES = 40
_HOST = "127.0.0.1"
_PORTS = ("http", "dns", "grpc", "server", "serf_lan", "serf_wan")


@dataclass(frozen=True, slots=True, eq=False)
class DevAgent:
    """A server in development mode, on the loopback interface."""

    client: Client
    ports: Mapping[str, int]
    """The ports by their names in the configuration, such as `http` and `dns`."""
    token: str
    """The management token. It is empty without ACLs."""
    process: Process

    @property
    def address(self) -> str:
        """The `host:port` of the HTTP API."""
        return f"{_HOST}:{self.ports['http']}"

    @property
    def url(self) -> str:
        """The URL of the HTTP API, without a path."""
        return f"http://{self.address}"

    @property
    def environment(self) -> dict[str, str]:
        """The variables that point a program at this agent. They override the developer's own."""
        return {
            "PROCONSUL_HTTP_ADDR": self.address,
            "CONSUL_HTTP_ADDR": self.address,
            "CONSUL_HTTP_SSL": "false",
            "CONSUL_HTTP_TOKEN": self.token,
            "CONSUL_HTTP_TOKEN_FILE": "",
            "CONSUL_GRPC_ADDR": f"{_HOST}:{self.ports['grpc']}",
            "CONSUL_NAMESPACE": "",
            "CONSUL_PARTITION": "",
        }


@contextmanager
def running_agent(
    config: Mapping[str, Any] | None = None, *, ready_s: float = READY_S
) -> Iterator[DevAgent]:
    """Starts an agent on free ports, and removes it after the block. If that fails, the log goes to stderr.

    `config` has settings as in a configuration file. Raises `WorldError` with the end of the log if the agent
    exits, or has no leader within `ready_s` seconds.
    """
    with World.empty() as world, borrowed_ports(len(_PORTS)) as ports:
        agent = _start(world, config or {}, dict(zip(_PORTS, ports, strict=True)))
        try:
            _wait_until_ready(agent, ready_s)
            try:
                yield agent
            except Exception:
                sys.stderr.write(f"\n--- the agent's log\n{agent.process.tail(LOG_LINES)}\n")
                raise
        finally:
            agent.client.close()
            end_all([agent.process])


def log_sections(fixtures: Iterable[object]) -> Iterator[tuple[str, str]]:
    """Yields a title and the end of the log for each agent among the values of fixtures."""
    for agent in dict.fromkeys(value for value in fixtures if isinstance(value, DevAgent)):
        yield "the agent's log", agent.process.tail(LOG_LINES)


def _start(world: World, config: Mapping[str, Any], free_ports: Mapping[str, int]) -> DevAgent:
    ports = {**free_ports, "grpc_tls": -1, **config.get("ports", {})}
    if ports["http"] <= 0:
        raise WorldError("the agent of a test needs HTTP: leave ports.http out")
    settings = {"node_name": "test", **config, "ports": ports}
    token = ""
    if (acl := config.get("acl", {})).get("enabled"):
        tokens = dict(acl.get("tokens", {}))
        token = tokens.get("master") or tokens.setdefault("initial_management", str(uuid.uuid4()))
        settings["acl"] = {**acl, "tokens": {"agent": token, **tokens}}
    client = Client(ConnectionSettings(f"{_HOST}:{ports['http']}", token=token))
    process = world.run_agent("agent", Programs().proconsul(), settings, "-dev", own_session=True)
    return DevAgent(client, ports, token, process)


def _wait_until_ready(agent: DevAgent, ready_s: float) -> None:
    client = agent.client.using(timeout_s=ready_s)

    def check() -> None:
        if not agent.process.running:
            raise WorldError("the agent has exited")
        try:
            if not client.catalog.nodes():
                raise Missing("its node in the catalog")
        except ApiError as error:
            raise Missing(str(error)) from None

    try:
        until(check, "the agent is ready", ready_s)
    except WorldError as error:
        raise WorldError(f"{error}. Its log ends with:\n{agent.process.tail(LOG_LINES)}") from None
