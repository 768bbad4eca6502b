"""Keeps the names of other datacenters' services, so that they can be shown as unknown during an outage.

The primary is the hub, as for federation states: the leader of a secondary sends its list to the primary's
servers, and every server fetches the lists whose digests differ. So the replication token goes only to the
primary, which needs no token itself. Other datacenters, such as those of Consul, are read without a token.
The lists never decide where calls go.

A new name arrives within about 20 s. With ACLs, the lists stay as they are while the primary is down. A list
that is too long loses the end of the alphabet.
"""

import asyncio
import hashlib
import itertools
import logging
from collections.abc import Iterable
from copy import replace

from proconsul.cluster.router import Router
from proconsul.compat.capabilities import Capability
from proconsul.domain.catalog.types import SIDECAR_SUFFIX
from proconsul.domain.errors import DomainError, PermissionDeniedError
from proconsul.domain.federation.history import NameExchange, NameList, NameUpdates
from proconsul.domain.options import DCSpecificRequest
from proconsul.federation.primary.exchange import RoleExchange
from proconsul.federation.status.history.files import HistoryFile
from proconsul.federation.status.history.recorder import Recorder
from proconsul.rpc import methods
from proconsul.rpc.dialer import Destination
from proconsul.rpc.table import Call
from proconsul.runtime.polling import next_poll
from proconsul.runtime.scope import run_concurrently
from proconsul.server.context import ServerContext
from proconsul.server.routes import ServerRoutes
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.federation")

HUB_SERVERS_MAX = 16
EXCHANGE_S = 10.0
IDLE_ROUNDS = 5
"""While our own list stays the same, only one of so many rounds asks the primary."""
PUBLIC_READ_S = 60.0
"""A list that no exchange has confirmed for this long is read without a token."""
READ_TIMEOUT_S = 10.0
LIST_BYTES_MAX = 256 * 1024
BRANCH_LIST_BYTES_MAX = 16 * 1024
"""The limit for the service names that are kept for one branch. Further names are left out."""
LISTS_PER_RESPONSE_MAX = 8


def name_list(
    names: Iterable[str], *, default_allow: bool, is_public: bool = False, is_branch: bool = False
) -> NameList:
    """Returns the names without those of sidecars, sorted, and cut off at the limit for a list."""
    known = set(names)
    shown = known - {name + SIDECAR_SUFFIX for name in known}
    data = "".join(f"{name}\n" for name in sorted(shown) if name.isprintable()).encode()
    data = data[: data.rfind(b"\n", 0, BRANCH_LIST_BYTES_MAX if is_branch else LIST_BYTES_MAX) + 1]
    digest = hashlib.sha256(bytes((default_allow, is_public)) + data).hexdigest()[:16]
    return NameList(data.decode(), digest, default_allow, is_public)


class ServiceNames:
    """One server's lists, by datacenter."""

    def __init__(
        self,
        context: ServerContext,
        router: Router,
        routes: ServerRoutes,
        exchange: RoleExchange,
        recorder: Recorder,
    ) -> None:
        self._context = context
        self._router = router
        self._routes = routes
        self._call = exchange.call
        self._recorder = recorder
        self._file = HistoryFile(context.config.state_dir, "services.json", dict[str, NameList])
        self._clock = asyncio.get_running_loop().time
        self._own_list = NameList()
        self._own_index = 0
        self._fresh_until: dict[str, float] = {}
        self._in_sync: dict[Destination, NameUpdates] = {}
        """The last response of each hub that had nothing new. It is emptied when `lists` changes."""
        self.lists: dict[str, NameList] = {}

    async def respond(self, request: NameExchange, call: Call) -> NameUpdates:
        """`Federation.ServiceNames`. A token with `acl:write` could give itself access to all these names."""
        if not (call.branch or call.authorizer.acl_write()):
            raise PermissionDeniedError('the token needs acl = "write"')
        if not self._context.config.identity.is_primary or not self._routes.heard_from_leader():
            raise DomainError("this server does not have the state of the primary datacenter")
        if call.branch:
            return self._respond_to_branch(call.branch, request.own)
        source = request.source_datacenter
        if request.own is not None:
            self._keep(source, request.own)
        self._confirm({source: request.digests.get(source, "")})
        lists = {self._context.datacenter: self._own(), **self.lists}
        digests = {name: found.digest for name, found in lists.items() if not found.is_public}
        version = hashlib.sha256(ascii(sorted(digests.items())).encode()).hexdigest()[:16]
        if request.version:
            return NameUpdates(version=version)
        differing = [n for n in digests if n != source and request.digests.get(n) != digests[n]]
        differing.sort(key=self._context.membership.roles.is_branch)
        return NameUpdates(
            digests, {n: lists[n] for n in differing[:LISTS_PER_RESPONSE_MAX]}, version
        )

    def _respond_to_branch(self, branch: str, sent: NameList | None) -> NameUpdates:
        if sent is not None:
            self._keep(
                branch, name_list(sent.lines.split("\n")[:-1], default_allow=False, is_branch=True)
            )
        return NameUpdates({branch: self.lists.get(branch, NameList()).digest})

    async def run(self) -> None:
        """Loads the file, and keeps the lists current until it is cancelled."""
        self.lists = (await self._file.load() or {}) | self.lists
        for number in itertools.count():
            await next_poll(EXCHANGE_S)
            if not self._routes.heard_from_leader():
                continue
            names = [] if self._context.is_branch else self._recorder.datacenters()
            self._fresh_until = {name: self._fresh_until.get(name, 0.0) for name in names}
            for name in self.lists.keys() - names:
                del self.lists[name]
                self._in_sync.clear()
                self._file.is_outdated = True
            hubs = self._hubs()
            self._in_sync = {hub: last for hub, last in self._in_sync.items() if hub in hubs}
            due = [hub for hub in hubs if not (number % IDLE_ROUNDS and self._has_our_list(hub))]
            await run_concurrently("exchange", map(self._exchange, due))
            for name in filter(self._needs_public_read, names):
                await self._read_public(name)
            await self._file.save(self.lists)

    def _has_our_list(self, hub: Destination) -> bool:
        last = self._in_sync.get(hub)
        return last is not None and last.digests.get(self._context.datacenter) == self._own().digest

    def _own(self) -> NameList:
        store = self._context.store
        acl = self._context.config.acl
        if (index := store.catalog.version().index) != self._own_index:
            names = (next(iter(of.values())) for of in store.tables.service_names.values() if of)
            is_branch = self._context.is_branch
            allows = acl.allows_by_default and not is_branch
            self._own_list = name_list(names, default_allow=allows, is_branch=is_branch)
            self._own_index = index
        return self._own_list

    def _hubs(self) -> list[Destination]:
        """Returns the primary's servers to call: all for the leader, one for a follower."""
        config = self._context.config
        primary = config.identity.primary_datacenter
        lacks_token = config.acl.enabled and not config.replication_token()
        if lacks_token or not self._recorder.reaches(primary):
            return []
        hubs = [
            server.destination
            for server in self._router.servers(primary)
            if server.has(Capability.REPORTS)
        ]
        return hubs[: HUB_SERVERS_MAX if self._context.is_leader else 1]

    async def _exchange(self, hub: Destination) -> None:
        here = self._context.datacenter
        own = self._own()
        method = methods.FEDERATION_SERVICE_NAMES
        digests = {name: found.digest for name, found in (self.lists | {here: own}).items()}
        request = NameExchange(self._context.config.replication_token(), here, digests)
        try:
            updates = await self._fetch(hub, request)
            for name, found in updates.lists.items():
                self._keep(name, found)
            self._confirm(updates.digests)
            if self._context.is_leader and updates.digests.get(here) != own.digest:
                await self._call(hub, method, replace(request, own=own, digests=updates.digests))
        except (ProconsulError, TimeoutError) as error:
            log.debug("failed to exchange service names: server=%s error=%s", hub.node, error)

    async def _fetch(self, hub: Destination, request: NameExchange) -> NameUpdates:
        """Compares versions first, so that an idle exchange does not grow with the datacenters."""
        method = methods.FEDERATION_SERVICE_NAMES
        if (last := self._in_sync.get(hub)) and last.version:
            here = request.source_datacenter
            brief = replace(request, digests={here: request.digests[here]}, version=last.version)
            if (await self._call(hub, method, brief)).version == last.version:
                return last
            self._in_sync.pop(hub, None)
        updates = await self._call(hub, method, request)
        if not updates.lists:
            self._in_sync[hub] = updates
        return updates

    def _needs_public_read(self, name: str) -> bool:
        """A list that ACLs may have filtered never replaces a complete one."""
        if self._context.membership.roles.is_branch(name):
            return False
        known = self.lists.get(name)
        if known and not known.is_public and self._context.config.acl.enabled:
            return False
        return self._recorder.reaches(name) and self._clock() >= self._fresh_until[name]

    async def _read_public(self, name: str) -> None:
        self._fresh_until[name] = self._clock() + PUBLIC_READ_S
        before = self.lists.get(name)
        request = DCSpecificRequest(datacenter=name, allow_stale=True)
        try:
            async with asyncio.timeout(READ_TIMEOUT_S):
                response = await self._context.call(methods.CATALOG_LIST_SERVICES, request)
        except (ProconsulError, TimeoutError) as error:
            log.debug("failed to read service names: datacenter=%s error=%s", name, error)
            return
        if self.lists.get(name) is before:
            allows = self._context.config.acl.allows_by_default
            self._keep(
                name, name_list(response.services or (), default_allow=allows, is_public=True)
            )

    def _keep(self, name: str, found: NameList) -> None:
        if len(found.lines) > LIST_BYTES_MAX:
            raise DomainError(f"a list of service names may have {LIST_BYTES_MAX} bytes")
        if found != self.lists.get(name) and name in self._recorder.datacenters():
            self.lists[name] = found
            self._in_sync.clear()
            self._file.is_outdated = True
            self._confirm({name: found.digest})

    def _confirm(self, digests: dict[str, str]) -> None:
        for name, found in self.lists.items():
            if digests.get(name) == found.digest:
                self._fresh_until[name] = self._clock() + PUBLIC_READ_S
