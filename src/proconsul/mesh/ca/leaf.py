"""Requests, keeps and renews the leaf certificates of services and agents.

Follows agent/cache-types/connect_ca_leaf.go. The private key is made here and is not sent to the servers. A
leaf is renewed when about half of its life is over. If its CA is no longer the active one, it is renewed
within `SPREAD_S`, so that not all agents ask concurrently. If no trusted root leads to it, or if it is not
valid by our clock, it is renewed immediately. So is one that the anchors exclude, since its token may
have outlasted the withdrawal (docs/design/envoy.md).
"""

import asyncio
import logging
import math
from collections.abc import Callable
from contextlib import aclosing
from copy import replace
from functools import partial
from operator import attrgetter

from msgspec import Struct, field

from proconsul.domain.errors import CaNotReadyError, DomainError, RateLimitedError
from proconsul.domain.mesh.ca.types import CASignRequest, IndexedCARoots, IssuedCert, Requester
from proconsul.domain.options import DCSpecificRequest
from proconsul.mesh.ca.leaf_request import LeafRequest, key_ids, read_chain, signing_request
from proconsul.mesh.ca.roots import mesh_anchors, mesh_roots
from proconsul.reads.agent_cache.cache import Cache
from proconsul.reads.agent_cache.types import CA_ROOTS
from proconsul.rpc import methods
from proconsul.rpc.blocking import AHEAD_S
from proconsul.rpc.caller import RpcCaller
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.clients import client
from proconsul.runtime.scheduler import FairSemaphore
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.wakeup import Signal
from proconsul.runtime.wall_clock import WallClock, until_clock_jumps
from proconsul.runtime.workers import load
from proconsul.util.clock import Rng
from proconsul.util.errors import ProconsulError
from proconsul.util.validity import Validity

log = logging.getLogger("proconsul.agent.connect")

SPREAD_S = 30.0
"""Agents ask for new leaves within this time after a rotation. After a refusal they wait as long again."""
MOVED_SPREAD_S = 5.0
"""Replaces `SPREAD_S` if the trust domain has changed, because other datacenters refuse the old leaves."""

# Parts of a leaf's life between which it is renewed.
RENEW_FROM = 0.5
RENEW_TO = 0.6

RETRY_S_MIN = 1.0
RETRY_S_MAX = 60.0
ENTRIES_MAX = 8192
"""The most cached leaves. Then the least recently used one goes, unless it is being watched or signed."""
SIGNING_MAX = 8
"""How many leaves one client requests from a datacenter concurrently. All proxies of an agent are one client.

A server refuses what it cannot sign within half a second, by default all but 25 requests. Each refusal wastes
a key and its verification, so the requests for hundreds of new proxies wait here instead."""
WAIT_S_DEFAULT = 300.0
WAIT_S_MAX = 600.0
IDLE_S = 600.0
"""Leaves that nobody asked for during this time are forgotten."""


class CachedLeaf(Struct, frozen=True):
    """A leaf. `hit` means that it was here already; `age_s` is its age in seconds."""

    cert: IssuedCert
    hit: bool
    age_s: float


class _Entry(Struct):
    """One request's leaf. Times are of the wall clock but for `fetched_at` and `used_at`."""

    request: LeafRequest
    used_at: float
    cert: IssuedCert | None = None
    signer: str = ""
    """The key id of the CA that signed it."""
    authorities: frozenset[str] = frozenset()
    """The key ids of all CAs in its chain: if one of them is a trusted root's, it verifies."""
    markers: frozenset[str] = frozenset()
    is_excluded: bool = False
    validity: Validity = Validity(0.0, 0.0)
    share: float = RENEW_FROM
    retry_at: float = 0.0
    """The CA is not asked before this time."""
    forced_at: float = math.inf
    """When to request a new one although this one is valid for longer."""
    fetched_at: float = 0.0
    rotation_at: float = 0.0
    refusals: int = 0
    failures: int = 0
    waiting: int = 0
    fetching: asyncio.Task[Exception | None] | None = None
    keeping: asyncio.Task[None] | None = None
    changed: Signal = field(default_factory=Signal)

    def due_in_s(self, now: float) -> float:
        due_in_s = min(self.validity.due_in_s(now, self.share), self.forced_at - now)
        return max(0.0 if self.is_excluded else due_in_s, self.retry_at - now)

    def is_orphaned(self, roots: IndexedCARoots) -> bool:
        """Returns True if first the leaf's signer and then its root were replaced.

        Anchors may keep only the last signer under an inactive root, and then refuse this leaf.
        """
        rows = (row for row in roots.roots or () if row.active or row.signing_key_id == self.signer)
        return self.authorities.isdisjoint(key_ids(tuple(row.root_cert for row in rows)))


class LeafManager:
    """All leaves of an agent."""

    def __init__(
        self,
        datacenter: str,
        caller: RpcCaller,
        cache: Cache,
        scope: TaskScope,
        rng: Rng,
        wall: Callable[[], float],
    ) -> None:
        """`cache` has the roots of our `datacenter`; `wall` gives seconds since the epoch."""
        self._caller = caller
        self._cache = cache
        self._scope = scope
        self._rng = rng
        self._wall = WallClock(wall)
        self._roots_request = DCSpecificRequest(datacenter=datacenter)
        self._roots_changed = Signal()
        self._following: asyncio.Task[None] | None = None
        self._watching_clock: asyncio.Task[None] | None = None
        self._following_anchors: asyncio.Task[None] | None = None
        self._excluded: frozenset[str] = frozenset()
        self._entries: dict[LeafRequest, _Entry] = {}
        self._signing = FairSemaphore(ENTRIES_MAX, of_client=SIGNING_MAX)
        self._trust: tuple[tuple[str, ...], frozenset[str]] = ((), frozenset())

    async def get(
        self, request: LeafRequest, min_index: int = 0, wait_s: float = 0.0
    ) -> CachedLeaf:
        """Returns a leaf that verifies now. Waits up to `wait_s` (0: default) for one newer than `min_index`.

        Raises `ProconsulError` with the servers' text if there is none.
        """
        clock = asyncio.get_running_loop().time
        entry = self._entry(request, clock())
        hit = await self._usable(entry)
        if not hit:
            await self._fetch_shared(entry)
        cert = entry.cert
        assert cert is not None
        if min_index:
            deadline = clock() + min(wait_s or WAIT_S_DEFAULT, WAIT_S_MAX)
            hit = hit and cert.modify_index > min_index
            cert = await self._newer(entry, cert, min_index, deadline)
        return CachedLeaf(cert, hit, clock() - entry.fetched_at)

    async def renew(self, request: LeafRequest) -> None:
        """Replaces the leaf now, also for those who watch it. After a `ProconsulError`, the old one stays."""
        await self._fetch_shared(self._entry(request, asyncio.get_running_loop().time()))

    async def _newer(
        self, entry: _Entry, cert: IssuedCert, min_index: int, deadline: float
    ) -> IssuedCert:
        clock = asyncio.get_running_loop().time
        if cert.modify_index < min_index:  # the caller's leaf is from before a restore
            deadline = min(deadline, clock() + AHEAD_S)
        entry.waiting += 1
        try:
            if cert.modify_index <= min_index:
                await entry.changed.wait(deadline - clock())
        finally:
            entry.waiting -= 1
            entry.used_at = clock()
        return entry.cert or cert

    def of_services(self) -> list[tuple[IssuedCert, str]]:
        """Returns the present leaves of services, each with the ID of the key that signed it."""
        entries = self._entries.values()
        return [
            (entry.cert, entry.signer) for entry in entries if entry.cert and entry.cert.service
        ]

    def count_invalid(self) -> int:
        """Returns how many of the leaves that somebody watches are expired or not yet valid."""
        now = self._wall()
        entries = self._entries.values()
        return sum(1 for entry in entries if entry.waiting and entry.validity.fault(now))

    def seed(self, request: LeafRequest, cert: IssuedCert, authorities: list[str]) -> None:
        """Begin with a leaf that AutoEncrypt brought, key included.

        `authorities` are the ids of the keys that signed its chain, the leaf's own signer first.
        """
        entry = self._entry(request, asyncio.get_running_loop().time())
        self._take(entry, cert, authorities)

    def _entry(self, request: LeafRequest, now: float) -> _Entry:
        entry = self._entries.get(request)
        if entry is None:
            if len(self._entries) >= ENTRIES_MAX:
                self._evict()
            entry = self._entries[request] = _Entry(request, now)
            entry.keeping = self._scope.supervise("connect-leaf", partial(self._keep, entry))
            if self._following is None or self._following.done():
                self._following = self._scope.supervise("connect-roots", self._follow_roots)
            if self._watching_clock is None or self._watching_clock.done():
                self._watching_clock = self._scope.supervise("connect-clock", self._follow_clock)
        entry.used_at = now
        return entry

    def _evict(self) -> None:
        """Forgets the least recently used entry that nobody waits for. Those without a leaf go first."""
        unused = [
            entry
            for entry in self._entries.values()
            if not entry.waiting and (entry.fetching is None or entry.fetching.done())
        ]
        if not unused:
            raise DomainError(
                f"all {ENTRIES_MAX} leaf certificates of this agent are being watched or signed: "
                "try again later, or use another agent"
            )
        unsigned = [entry for entry in unused if entry.cert is None]
        self._forget(min(unsigned or unused, key=attrgetter("used_at")))

    async def _usable(self, entry: _Entry) -> bool:
        if entry.cert is None or self._wall() >= entry.validity.ends_s:
            return False
        trusted = await self._trusted(await self._current_roots())
        return not trusted.isdisjoint(entry.authorities)

    async def _current_roots(self) -> IndexedCARoots:
        roots: IndexedCARoots
        roots, _ = await self._cache.get(CA_ROOTS, self._roots_request)
        return roots

    async def _follow_roots(self) -> None:
        known = None
        async with aclosing(mesh_roots(self._cache, self._roots_request.datacenter)) as coming:
            async for roots in coming:
                if not self._entries:
                    return
                if roots.roots != known:
                    known = roots.roots
                    self._roots_changed.fire()

    async def _follow_anchors(self) -> None:
        async with aclosing(mesh_anchors(self._cache, self._roots_request.datacenter)) as coming:
            async for anchors in coming:
                if not self._entries:
                    return
                self._excluded = frozenset(anchors.local_markers)
                for entry in self._entries.values():
                    entry.is_excluded = not self._excluded.isdisjoint(entry.markers)
                if any(entry.is_excluded for entry in self._entries.values()):
                    self._roots_changed.fire()

    def _watch_markers(self, entry: _Entry, names: frozenset[str]) -> None:
        entry.markers = names
        entry.is_excluded = not self._excluded.isdisjoint(names)
        if names and (self._following_anchors is None or self._following_anchors.done()):
            self._following_anchors = self._scope.supervise("connect-anchors", self._follow_anchors)

    async def _follow_clock(self) -> None:
        """Reschedules renewals when the wall clock jumps."""
        while self._entries:
            async with until_clock_jumps(self._wall):
                while self._entries:
                    await self._roots_changed.wait(IDLE_S)
            for entry in self._entries.values():
                entry.retry_at = 0.0
                entry.forced_at = math.inf
                entry.rotation_at = 0.0
                entry.refusals = 0
                entry.failures = 0
            self._roots_changed.fire()

    # -- making ----------------------------------------------------------------------------

    async def _fetch_shared(self, entry: _Entry) -> None:
        """Request a new leaf. All who want the same one wait for the same request."""
        if entry.fetching is None or entry.fetching.done():
            entry.fetching = self._scope.spawn("connect-sign", self._try_fetch(entry))
        if (error := await asyncio.shield(entry.fetching)) is not None:
            if entry.cert is None:
                self._forget(entry)  # requests that are refused must not pile up
            raise error

    def _forget(self, entry: _Entry) -> None:
        if self._entries.get(entry.request) is entry:
            del self._entries[entry.request]
        if entry.keeping is not None:
            entry.keeping.cancel()

    async def _try_fetch(self, entry: _Entry) -> Exception | None:
        """Returns the error instead of raising it, since those who wait have to see it."""
        try:
            async with self._signing.slot((client.get(), entry.request.datacenter)):
                await self._fetch(entry)
        except (ProconsulError, TimeoutError) as error:
            return error
        return None

    async def _fetch(self, entry: _Entry) -> None:
        roots = await self._current_roots()
        if not roots.trust_domain:
            raise CaNotReadyError("cluster has no CA bootstrapped yet")
        request = entry.request
        await load("proconsul.pki.ca")
        key_pem, csr = signing_request(request, roots.trust_domain)
        sign = CASignRequest(datacenter=request.datacenter, csr=csr, token=request.token)
        if request.is_for_dataplane:
            sign = replace(sign, requester=Requester(request.datacenter))
        if request.person:
            sign = replace(sign, person=request.person)
        reply = await self._caller(methods.CONNECT_CA_SIGN, sign)
        authorities, markers = read_chain(reply.cert_pem)
        validity = reply.validity
        now = self._wall()
        if not validity.may_replace(entry.validity, now) and await self._usable(entry):
            raise DomainError(
                f"the new leaf {validity.fault(now)}: compare the clocks here and on the servers"
            )
        if request.service:
            self._watch_markers(entry, markers)
        self._take(entry, replace(reply, private_key_pem=key_pem), authorities)
        if (await self._current_roots()).roots != roots.roots:  # `_keep` has missed this change
            asyncio.get_running_loop().call_later(RETRY_S_MIN, self._roots_changed.fire)

    def _take(self, entry: _Entry, cert: IssuedCert, authorities: list[str]) -> None:
        entry.cert = cert
        entry.signer = authorities[0]
        entry.authorities = frozenset(authorities)
        entry.validity = cert.validity
        entry.share = self._rng.uniform(RENEW_FROM, RENEW_TO)
        entry.retry_at = 0.0
        entry.forced_at = math.inf
        entry.rotation_at = 0.0
        entry.refusals = 0
        if entry.due_in_s(self._wall()) > 0:
            entry.failures = 0
        else:  # while the clocks differ, every new leaf is due
            self._back_off(entry)
        entry.fetched_at = asyncio.get_running_loop().time()
        entry.changed.fire()

    # -- keeping ---------------------------------------------------------------------------

    async def _keep(self, entry: _Entry) -> None:
        """Renew the leaf in time, for as long as somebody uses it."""
        clock = asyncio.get_running_loop().time
        while entry.waiting or clock() - entry.used_at < IDLE_S:
            if entry.cert is None:
                await entry.changed.wait(IDLE_S)
                continue
            wait_s = min(entry.due_in_s(self._wall()), IDLE_S)
            if wait_s > 0:
                await self._roots_changed.wait(wait_s)
                await self._look_at_roots(entry)
                continue
            try:
                await self._fetch_shared(entry)
            except (ProconsulError, TimeoutError) as error:
                self._postpone(entry, error)
        if self._entries.get(entry.request) is entry:
            del self._entries[entry.request]

    async def _look_at_roots(self, entry: _Entry) -> None:
        try:
            roots = await self._current_roots()
            trusted = await self._trusted(roots)
        except ProconsulError, TimeoutError:
            return
        active = next((root for root in roots.roots or () if root.active), None)
        now = self._wall()
        if trusted.isdisjoint(entry.authorities):
            # One that is just made may be ahead of what we know of the roots
            age = asyncio.get_running_loop().time() - entry.fetched_at
            entry.forced_at = entry.retry_at = now + max(0.0, RETRY_S_MIN - age)
        elif active is None or active.signing_key_id == entry.signer:
            if not entry.refusals:
                entry.forced_at = math.inf
                entry.rotation_at = 0.0
        elif not entry.rotation_at:
            entry.rotation_at = now
            uri = entry.cert.service_uri if entry.cert else ""
            has_moved = uri and not uri.startswith(f"spiffe://{roots.trust_domain.lower()}/")
            entry.forced_at = now + self._rng.uniform(0, MOVED_SPREAD_S if has_moved else SPREAD_S)
        elif entry.is_orphaned(roots):
            entry.forced_at = now

    def _postpone(self, entry: _Entry, error: Exception) -> None:
        now = self._wall()
        if isinstance(error, RateLimitedError):
            entry.rotation_at = entry.rotation_at or now
            entry.refusals += 1
            window = entry.rotation_at + entry.refusals * SPREAD_S
            entry.retry_at = max(window, now) + self._rng.uniform(0, SPREAD_S)
            return
        kind = "the mesh gateway" if entry.request.is_gateway else "this server"
        name = entry.request.service or entry.request.agent or kind
        level = logging.DEBUG if entry.failures else logging.WARNING
        log.log(level, "leaf certificate of %s cannot be renewed, will retry: %s", name, error)
        self._back_off(entry)

    def _back_off(self, entry: _Entry) -> None:
        backoff = Backoff(
            RETRY_S_MIN, RETRY_S_MAX, jitter=0.5, rng=self._rng, failures=entry.failures
        )
        entry.failures += 1
        entry.retry_at = self._wall() + backoff.delay_s()

    async def _trusted(self, roots: IndexedCARoots) -> frozenset[str]:
        """The key ids of the trusted roots."""
        pems = tuple(root.root_cert for root in roots.roots or ())
        if self._trust[0] != pems:
            self._trust = pems, await asyncio.to_thread(key_ids, pems)
        return self._trust[1]
