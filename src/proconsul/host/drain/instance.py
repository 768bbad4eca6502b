"""An instance with its sidecar, or a gateway, as its agent and the catalog see it."""

import socket
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import NamedTuple

from proconsul.client import ApiError, Client, models
from proconsul.domain.catalog.types import (
    CONNECT_PROXY,
    CRITICAL,
    META_WAN_FEDERATION,
)
from proconsul.domain.federation.remedies import command_word
from proconsul.domain.mesh.call.arrival import proxy_filter
from proconsul.domain.mesh.local_listeners import is_outbound_only
from proconsul.host.health import arrival_at
from proconsul.util.address import reachable_host
from proconsul.util.command_errors import CommandError
from proconsul.util.goduration import parse_duration

FAILOVER_TARGETS_MAX = 3


class UnknownInstanceError(CommandError):
    """The agent has no such instance with a proxy."""


def find_proxy(
    services: Mapping[str, models.AgentService], name: str, *, by_name: bool = True
) -> models.AgentService:
    """Returns the proxy for an ID, or with `by_name` also for a name. Raises `CommandError`."""
    proxies = [
        proxy for proxy in services.values() if proxy.kind and not _is_foreign(proxy, services)
    ]
    found = [proxy for proxy in proxies if name in (proxy.id, _instance_id(proxy))]
    # Any service can choose an ID that is the name of another, so such an ID does not decide.
    if by_name and all(_service_name(proxy) != name for proxy in found):
        found += [proxy for proxy in proxies if name == _service_name(proxy)]
    if len(found) > 1:
        ids = [_instance_id(proxy) for proxy in found]
        choices = (
            ids if len(set(ids)) == len(ids) and name not in ids else [proxy.id for proxy in found]
        )
        raise CommandError(f"{name} matches several instances: name one of {', '.join(choices)}")
    if found:
        return found[0]
    if name in services:
        raise UnknownInstanceError(
            f"{name} has no sidecar that counts its calls: use"
            f" `proconsul maint -enable -service {command_word(name)}`"
        )
    raise UnknownInstanceError(
        f"This agent has no sidecar or gateway for {name} that the token may read:"
        " run the command on the instance's machine"
    )


def _is_foreign(proxy: models.AgentService, services: Mapping[str, models.AgentService]) -> bool:
    """ACLs check a proxy's destination name, so its destination ID can be that of another service."""
    application = services.get(_instance_id(proxy), proxy)
    return application is not proxy and application.service != _service_name(proxy)


def _instance_id(proxy: models.AgentService) -> str:
    return proxy.proxy.destination_service_id or proxy.id


def _service_name(proxy: models.AgentService) -> str:
    return proxy.proxy.destination_service_name or proxy.service


class ProxiedInstance(NamedTuple):
    """An instance with its sidecar, or a gateway. The methods that ask the agent raise `ApiError`."""

    client: Client
    proxy: models.AgentService
    ids: tuple[str, ...]
    """The application, if it is registered, and then the proxy."""
    known_node: str = ""

    @classmethod
    def find(cls, client: Client, name: str, *, by_name: bool = True) -> ProxiedInstance:
        """Returns the instance with this ID or, with `by_name`, this name. Raises `CommandError`."""
        services = client.agent.services()
        proxy = find_proxy(services, name, by_name=by_name)
        ids = dict.fromkeys((_instance_id(proxy), proxy.id))
        return cls(client, proxy, tuple(filter(services.__contains__, ids)))

    @property
    def id(self) -> str:
        return self.ids[0]

    @property
    def is_sidecar(self) -> bool:
        return self.proxy.kind == CONNECT_PROXY

    def listens(self) -> bool:
        """Returns False if the proxy's port refuses connections."""
        config = {} if is_outbound_only(self.proxy.meta) else self.proxy.proxy.config
        host = config.get("bind_address") or self.proxy.address or "127.0.0.1"
        port = config.get("bind_port") or self.proxy.port
        return not _refuses(host, port)

    def application_listens(self) -> bool:
        """Returns False if the application has a check that connects to it, and its port refuses."""
        proxy = self.proxy.proxy
        types = {check.type for check in self.checks().values() if check.service_id == self.id}
        if not (proxy.local_service_port and types & {"tcp", "http", "grpc"}):
            return True
        host = proxy.local_service_address or "127.0.0.1"
        return not _refuses(host, proxy.local_service_port)

    def passing_interval_s(self) -> float:
        """Returns the longest interval of the application's passing checks, except for TCP, or 0."""
        own = (check for check in self.checks().values() if check.service_id == self.id)
        passing = (check for check in own if check.status != CRITICAL and check.type != "tcp")
        return max((parse_duration(check.interval or "0s") for check in passing), default=0)

    def checks(self) -> dict[str, models.AgentCheck]:
        """Returns the agent's checks of the application, the proxy and the node, by ID."""
        checks = self.client.agent.checks()
        return {key: check for key, check in checks.items() if check.service_id in ("", *self.ids)}

    def node(self) -> str:
        """Returns the name of the node. A service's token can read it only in a check."""
        return (
            self.known_node
            or next((check.node for check in self.checks().values()), "")
            or self.client.agent.info().config.node_name
        )

    def listed_failures(self, node: str) -> list[str] | None:
        """Returns the IDs of the proxy's critical checks in the catalog, or None if it is not there."""
        entries = self.client.health.service(self.proxy.service)
        return next((_failures(entry) for entry in entries if self._is_own(entry, node)), None)

    def has_replacement(self) -> bool:
        """Returns True if each subset that has it also has another healthy instance, or a failover."""
        node = self.node()
        name = _service_name(self.proxy)
        reader = self.client.using(stale=True)
        if not self.is_sidecar:
            return self._has_other(reader.health.service(name), node)
        chain = reader.mesh.discovery_chain(name).chain
        if chain and (verdicts := list(self._subsets_with_replacement(chain, node))):
            return all(verdicts)
        return self._has_other(reader.health.connect(name), node)

    def _subsets_with_replacement(
        self, chain: models.CompiledDiscoveryChain, node: str
    ) -> Iterator[bool]:
        """Yields for each local target that has this instance whether its calls can go elsewhere."""
        for resolver in filter(None, (step.resolver for step in chain.nodes.values())):
            target = chain.targets[resolver.target]
            if (target.service, target.datacenter) != (_service_name(self.proxy), chain.datacenter):
                continue
            entries = self._instances(target)
            if any(self._is_own(entry, node) for entry in entries):
                keys = resolver.failover.targets if resolver.failover else []
                failover = [chain.targets[key] for key in keys[:FAILOVER_TARGETS_MAX]]
                has_other = self._has_other(entries, node, only_passing=target.subset.only_passing)
                yield has_other or self._fails_over(failover, node)

    def _instances(self, target: models.DiscoveryTarget) -> list[models.ServiceEntry]:
        """Returns the proxies of a discovery chain's target."""
        expression = proxy_filter(target.subset.filter)
        reader = self.client.using(stale=True, datacenter=target.datacenter)
        return reader.health.connect(
            target.service, filter=expression or None, peer=target.peer or None
        )

    def _fails_over(self, targets: list[models.DiscoveryTarget], node: str) -> bool:
        for target in targets:
            with suppress(ApiError):  # an unreachable datacenter takes no calls
                entries = self._instances(target)
                # A peer may have the same names for its datacenter and its nodes.
                own_node = "" if target.peer else node
                if self._has_other(entries, own_node, only_passing=target.subset.only_passing):
                    return True
        return False

    def _has_other(
        self, entries: list[models.ServiceEntry], node: str, *, only_passing: bool = False
    ) -> bool:
        others = (
            entry
            for entry in entries
            if not self._is_own(entry, node) and self._can_replace(entry.service)
        )
        return bool(arrival_at(others, only_passing=only_passing).healthy)

    def _can_replace(self, other: models.NodeService) -> bool:
        """A gateway that exposes the servers needs another one that does."""
        own = self.proxy.meta.get(META_WAN_FEDERATION)
        return own != "1" or other.meta.get(META_WAN_FEDERATION) == own

    def _is_own(self, entry: models.ServiceEntry, node: str) -> bool:
        if (here := self.proxy.datacenter) and entry.node.datacenter != here:
            return False
        return entry.node.node == node and entry.service.id == self.proxy.id


def _refuses(host: str, port: int) -> bool:
    try:
        socket.create_connection((reachable_host(host), port), 1.0).close()
    except OSError as error:
        return isinstance(error, ConnectionRefusedError)
    return False


def _failures(entry: models.ServiceEntry) -> list[str]:
    return [check.check_id for check in entry.checks if check.status == CRITICAL]
