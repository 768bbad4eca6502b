"""An instance with its sidecar, or a gateway, as its agent and the catalog see it."""

from __future__ import annotations

import socket
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from proconsul.client import ApiError, Client
from proconsul.domain.catalog.types import (
    CONNECT_PROXY,
    CRITICAL,
    META_WAN_FEDERATION,
    PASSING,
    WARNING,
)
from proconsul.domain.mesh.config_entries.service_resolver import ServiceResolverSubset
from proconsul.domain.mesh.rules import proxy_filter
from proconsul.util.address import reachable_host
from proconsul.util.command_errors import CommandError
from proconsul.util.goduration import parse_duration

FAILOVER_TARGETS_MAX = 3
_STALE = {"stale": ""}


class UnknownInstanceError(CommandError):
    """The agent has no such instance with a proxy."""


def find_proxy(services: Mapping[str, Any], name: str) -> Any:
    """Returns the proxy in `/v1/agent/services` for an ID, or else for a name. Raises `CommandError`."""
    proxies = [
        row for row in services.values() if row.get("Kind") and not _is_foreign(row, services)
    ]
    found = [row for row in proxies if name in (row["ID"], _instance_id(row))]
    # Any service can choose an ID that is the name of another, so such an ID does not decide.
    if all(_service_name(row) != name for row in found):
        found += [row for row in proxies if name == _service_name(row)]
    if len(found) > 1:
        ids = [_instance_id(row) for row in found]
        choices = (
            ids if len(set(ids)) == len(ids) and name not in ids else [row["ID"] for row in found]
        )
        raise CommandError(f"{name} matches several instances: name one of {', '.join(choices)}")
    if found:
        return found[0]
    if name in services:
        raise UnknownInstanceError(
            f"{name} has no sidecar that counts its calls: use `proconsul maint -enable -service {name}`"
        )
    raise UnknownInstanceError(
        f"This agent has no sidecar or gateway for {name} that the token may read:"
        " run the command on the instance's machine"
    )


def _is_foreign(proxy: Any, services: Mapping[str, Any]) -> bool:
    """ACLs check a proxy's destination name, so its destination ID can be that of another service."""
    application = services.get(_instance_id(proxy), proxy)
    return application is not proxy and application["Service"] != _service_name(proxy)


def _instance_id(proxy: Any) -> str:
    return str((proxy.get("Proxy") or {}).get("DestinationServiceID") or proxy["ID"])


def _service_name(proxy: Any) -> str:
    return str((proxy.get("Proxy") or {}).get("DestinationServiceName") or proxy["Service"])


class Instance(NamedTuple):
    """The methods that ask the agent raise `ApiError`."""

    agent: Client
    proxy: Any
    """Its row in `/v1/agent/services`."""
    ids: tuple[str, ...]
    """The application, if it is registered, and then the proxy."""

    @classmethod
    def find(cls, agent: Client, name: str) -> Instance:
        """Takes an ID or a name. Raises `CommandError`."""
        services = agent.get("/v1/agent/services")
        proxy = find_proxy(services, name)
        ids = dict.fromkeys((_instance_id(proxy), proxy["ID"]))
        return cls(agent, proxy, tuple(filter(services.__contains__, ids)))

    @property
    def id(self) -> str:
        return self.ids[0]

    @property
    def is_sidecar(self) -> bool:
        return bool(self.proxy["Kind"] == CONNECT_PROXY)

    def listens(self) -> bool:
        """Returns False if the proxy's port refuses connections."""
        config = (self.proxy.get("Proxy") or {}).get("Config") or {}
        host = config.get("bind_address") or self.proxy.get("Address") or "127.0.0.1"
        port = config.get("bind_port") or self.proxy.get("Port", 0)
        return not _refuses(host, port)

    def application_listens(self) -> bool:
        """Returns False if the application has a check that connects to it, and its port refuses."""
        proxy = self.proxy.get("Proxy") or {}
        types = {row["Type"] for row in self.checks().values() if row["ServiceID"] == self.id}
        if not (proxy.get("LocalServicePort") and types & {"tcp", "http", "grpc"}):
            return True
        host = proxy.get("LocalServiceAddress") or "127.0.0.1"
        return not _refuses(host, proxy["LocalServicePort"])

    def passing_interval_s(self) -> float:
        """Returns the longest interval of the application's passing checks, except for TCP, or 0."""
        own = (row for row in self.checks().values() if row["ServiceID"] == self.id)
        passing = (row for row in own if row["Status"] != CRITICAL and row["Type"] != "tcp")
        return max((parse_duration(row.get("Interval") or "0s") for row in passing), default=0)

    def checks(self) -> dict[str, Any]:
        """Returns the agent's checks of the application, the proxy and the node, by ID."""
        checks = self.agent.get("/v1/agent/checks")
        return {key: row for key, row in checks.items() if row["ServiceID"] in ("", *self.ids)}

    def node(self) -> str:
        """Returns the name of the node. A service's token can read it only in a check."""
        return next((row["Node"] for row in self.checks().values()), "") or self.agent.node_name()

    def listed_failures(self, node: str) -> list[str] | None:
        """Returns the IDs of the proxy's critical checks in the catalog, or None if it is not there."""
        rows = self.agent.get(f"/v1/health/service/{self.proxy['Service']}")
        return next((_failures(row) for row in rows if self._is_own(row, node)), None)

    def has_replacement(self) -> bool:
        """Returns True if each subset that has it also has another healthy instance, or a failover."""
        node = self.node()
        name = _service_name(self.proxy)
        if not self.is_sidecar:
            return self._has_other(self.agent.get(f"/v1/health/service/{name}", _STALE), node, {})
        chain = self.agent.get(f"/v1/discovery-chain/{name}", _STALE)["Chain"]
        verdicts = []
        for resolver in filter(None, (row.get("Resolver") for row in chain["Nodes"].values())):
            target = chain["Targets"][resolver["Target"]]
            if (target["Service"], target.get("Datacenter")) != (name, chain["Datacenter"]):
                continue
            rows = self._instances(target)
            if any(self._is_own(row, node) for row in rows):
                keys = (resolver.get("Failover") or {}).get("Targets") or []
                failover = [chain["Targets"][key] for key in keys[:FAILOVER_TARGETS_MAX]]
                verdicts.append(
                    self._has_other(rows, node, target) or self._fails_over(failover, node)
                )
        if verdicts:
            return all(verdicts)
        return self._has_other(self._instances({"Service": name}), node, {})

    def _instances(self, target: Any) -> Any:
        """Returns the proxies of a discovery chain's target."""
        subset = ServiceResolverSubset(filter=(target.get("Subset") or {}).get("Filter", ""))
        query = {
            "filter": proxy_filter(subset),
            "peer": target.get("Peer"),
            "dc": target.get("Datacenter"),
        }
        given = {key: value for key, value in query.items() if value}
        return self.agent.get(f"/v1/health/connect/{target['Service']}", _STALE | given)

    def _fails_over(self, targets: list[Any], node: str) -> bool:
        for target in targets:
            with suppress(ApiError):  # an unreachable datacenter takes no calls
                # A peer may have the same names for its datacenter and its nodes.
                if self._has_other(
                    self._instances(target), "" if target.get("Peer") else node, target
                ):
                    return True
        return False

    def _has_other(self, rows: Any, node: str, target: Any) -> bool:
        only_passing = (target.get("Subset") or {}).get("OnlyPassing")
        usable = {PASSING} if only_passing else {PASSING, WARNING}
        return any(
            {check["Status"] for check in row["Checks"]} <= usable
            for row in rows
            if not self._is_own(row, node) and self._can_replace(row["Service"])
        )

    def _can_replace(self, other: Any) -> bool:
        """A gateway that exposes the servers needs another one that does."""
        own = (self.proxy.get("Meta") or {}).get(META_WAN_FEDERATION)
        return own != "1" or (other.get("Meta") or {}).get(META_WAN_FEDERATION) == own

    def _is_own(self, row: Any, node: str) -> bool:
        if (here := self.proxy.get("Datacenter")) and row["Node"]["Datacenter"] != here:
            return False
        return bool(row["Node"]["Node"] == node and row["Service"]["ID"] == self.proxy["ID"])


def _refuses(host: str, port: int) -> bool:
    try:
        socket.create_connection((reachable_host(host), port), 1.0).close()
    except OSError as error:
        return isinstance(error, ConnectionRefusedError)
    return False


def _failures(row: Any) -> list[str]:
    return [check["CheckID"] for check in row["Checks"] if check["Status"] == CRITICAL]
