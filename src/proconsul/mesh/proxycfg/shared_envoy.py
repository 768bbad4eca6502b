"""Serves the sidecars of many external services to one Envoy (docs/design/envoy.md).

Each member is followed as if an Envoy of its own had connected with the token of its registration. What
would have ended that Envoy's stream affects only the member:

    the member                              the shared Envoy
    has no configuration yet                keeps whatever it has of the member
    cannot be authorized in an outage       keeps the last configuration
    has a refused token                     gets its intentions, and keeps its certificate
    has intentions that nobody can read     loses its listener
    is removed, or replaced by a request    loses its listener

`services add` creates a random secret, and writes its SHA-256 into each sidecar's `config` as `shared_envoy`.
Envoy connects as `_external` with that secret, which is no ACL token. Extensions and `proxy-defaults` can set
raw JSON that names another member's key, but they need `mesh:write`.

Envoy would start no listener while one cluster waits for DNS, so clusters do not wait. A port that is in use
is tried again every 15 s.

Members have no upstreams and no transparent mode. Settings for the bootstrap come from `proxy-defaults`
alone. Envoy drains HTTP connections only for the whole process, so a drain of one member waits until its
callers leave.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping
from contextlib import aclosing
from dataclasses import dataclass, field
from functools import partial

from proconsul.domain.catalog.types import CONNECT_PROXY, NodeService
from proconsul.domain.mesh.shared_envoy import (
    SECRET_DIGEST,
    SEPARATOR,
    digest_of_secret,
    member_of,
)
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.errors import ProxyDeniedError, TokenRefusedError, UnknownProxyError
from proconsul.mesh.envoy.members import as_member
from proconsul.mesh.envoy.resources import ROOTS, ResourceSet, XdsResource
from proconsul.mesh.envoy.settings import Settings
from proconsul.mesh.proxycfg.registry import ProxyRegistry
from proconsul.mesh.proxycfg.source import CLUSTER_GRACE_S, ProxySource
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.workers import compute

log = logging.getLogger("proconsul.proxycfg")

PAUSE_S = 0.02
"""The least time between two configurations, each of which costs time for all members."""
RETRY_S = 1.0
"""A member that was denied is tried again as often as an Envoy would reconnect."""


@dataclass(slots=True, eq=False)
class _Member:
    token: str = field(repr=False)
    resources: ResourceSet | None
    """None until the first configuration or refusal."""
    task: asyncio.Task[None] = field(init=False)


class SharedEnvoys:
    """Serves each shared Envoy of an agent the members that name its secret."""

    def __init__(
        self,
        source: ProxySource,
        registry: ProxyRegistry,
        configured: Callable[[], Iterable[NodeService]],
        scope: TaskScope,
    ) -> None:
        """`configured` returns the services from the agent's files that no request has replaced.

        A request can set raw JSON for Envoy, by which one service's token could use another's key.
        """
        self._source = source
        self._registry = registry
        self._configured = configured
        self._scope = scope
        self._streams: list[dict[str, _Member]] = []

    def members_of(self, secret: str) -> list[str]:
        """Returns the IDs of the sidecars that the Envoy with this secret may serve."""
        digest = digest_of_secret(secret)
        return [
            row.id
            for row in self._configured()
            if secret
            and row.kind == CONNECT_PROXY
            and SEPARATOR not in row.id
            and Settings(row.proxy.config).text(SECRET_DIGEST) == digest
        ]

    def served(self) -> dict[str, tuple[str, ...]]:
        """Returns the members that a connected Envoy serves, each with what its configuration lacks."""
        return {
            proxy_id: member.resources.problems
            for members in self._streams
            for proxy_id, member in members.items()
            if member.resources and member.resources.by_type
        }

    async def watch(
        self, secret: str, envoy_version: tuple[int, ...] = (), *, is_running: bool = False
    ) -> AsyncGenerator[ResourceSet]:
        """Yields the resources of all members whenever they change.

        Raises `TokenRefusedError` if no member names the secret at the start.
        """
        if not self.members_of(secret):
            raise TokenRefusedError("permission denied")
        changed = asyncio.Event()
        members: dict[str, _Member] = {}
        follow = partial(self._follow, changed, envoy_version, is_running)
        unsubscribe = self._registry.subscribe(changed.set)
        self._streams.append(members)
        try:
            while True:
                changed.clear()
                tokens = {key: self._registry.service_token(key) for key in self.members_of(secret)}
                for proxy_id in members.keys() - tokens.keys():
                    members.pop(proxy_id).task.cancel()
                for proxy_id, token in tokens.items():
                    if (old := members.get(proxy_id)) and old.token == token:
                        continue
                    if old:
                        old.task.cancel()
                    new = members[proxy_id] = _Member(token, old.resources if old else None)
                    new.task = self._scope.supervise("member", partial(follow, proxy_id, new))
                yield merge({key: row.resources for key, row in members.items()})  # noqa: ASYNC119 - the caller uses aclosing
                await changed.wait()
                await asyncio.sleep(PAUSE_S)
        finally:
            self._streams = [other for other in self._streams if other is not members]
            unsubscribe()
            for member in members.values():
                member.task.cancel()

    async def _follow(
        self,
        changed: asyncio.Event,
        envoy_version: tuple[int, ...],
        was_running: bool,
        proxy_id: str,
        member: _Member,
    ) -> None:
        assembly = Assembly()
        logged = ""
        while True:
            is_running = bool(member.resources.by_type) if member.resources else was_running
            watching = self._source.watch(
                proxy_id, member.token, envoy_version=envoy_version, is_running=is_running
            )
            try:
                async with aclosing(watching):
                    async for resources in watching:
                        member.resources = await compute(as_member, resources, proxy_id, assembly)
                        changed.set()
                        logged = ""
            except (ProxyDeniedError, UnknownProxyError) as error:
                if isinstance(error, TokenRefusedError) and member.resources != ResourceSet():
                    member.resources = ResourceSet()
                    changed.set()
                if logged != str(error):
                    logged = str(error)
                    log.warning("proxy %s is not served by the shared Envoy: %s", proxy_id, error)
            await asyncio.sleep(RETRY_S)


def merge(members: Mapping[str, ResourceSet | None]) -> ResourceSet:
    """Returns one set from the qualified sets of all members. None stands for a set that is not known yet."""
    by_type: dict[str, dict[str, XdsResource]] = {}
    for resources in filter(None, members.values()):
        for url, by_name in resources.by_type.items():
            by_type.setdefault(url, {}).update(by_name)

    def is_kept(type_url: str, name: str) -> bool:
        own = members.get(member_of(name), ResourceSet())
        return own is None or (own.is_partial and type_url in ROOTS)

    return ResourceSet(by_type, cluster_grace_s=CLUSTER_GRACE_S, is_kept=is_kept)
