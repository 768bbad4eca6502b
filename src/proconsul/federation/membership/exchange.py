"""Decides with whom and when a server exchanges the membership record (docs/design/membership-record.md).

A leader calls other datacenters, and a follower calls its leader. A server without a leader calls both its
own datacenter and others, since it may lack the very rows that an election needs. Contact in one direction
is enough.

A connection persists if both hellos say so, because gossip with random partners would need a handshake for
each contact. An idle one carries the roots of the hash trees every 30 s. A server without a leader closes it
after one exchange, and a drain renews it. A revocation, removal or confinement closes it. One that has died
silently delays the next change by 5 s.

Each partner has its own task and is retried within 8 s, so an unreachable site delays no other. A site that
is often offline is dialled every five minutes, since it calls when it returns. Commands do not wait for it
once it is known to be off.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Collection, Container
from contextlib import AsyncExitStack
from functools import partial

from proconsul.cluster.router import Router
from proconsul.domain.federation.membership import Membership
from proconsul.federation.membership.branch_news import introduced_branches
from proconsul.federation.membership.connection import GREETING_S, ExchangeConnection
from proconsul.federation.membership.gate import ExchangeGate
from proconsul.federation.membership.interests import Interests
from proconsul.federation.membership.link import RETRY_S_MAX, PartnerLink
from proconsul.federation.membership.partners import PartnerSelection, is_urgent
from proconsul.federation.primary.exchange import RoleExchange
from proconsul.net.stream import PushStream
from proconsul.net.tls_errors import TlsOwnAuthorityError
from proconsul.rpc.client.liveness import QUIET_S
from proconsul.rpc.dialer import Destination, Dialer, Purpose
from proconsul.runtime.polling import poll_delay_s
from proconsul.runtime.scope import TaskScope, run_concurrently
from proconsul.server.context import ServerContext
from proconsul.server.routes import ServerRoutes
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal
from proconsul.wire.memberlist_crypto import Keyring

log = logging.getLogger("proconsul.federation")

INTERVAL_S = 30.0
"""The interval between two exchanges with one partner, if nothing has changed."""
UNMANAGED_INTERVAL_S = 300.0
"""Without the managed CA there are no revocations, so a restored partner can wait longer."""
BATCH_S = 0.2
"""An enrolment takes several entries of the log, which should travel together."""
BRANCH_BATCH_S = 10.0
"""The rows that introduce a branch reach the other branches together, after this time."""
OFFLINE_RETRY_S_MAX = 300.0
"""A site that is often offline calls us when it returns."""
PARTNERS_S = 2.0
STARTING_S = 4.0


class ExchangeError(ProconsulError):
    """The partner could not be reached, or one side refused the other."""


class MembershipExchange:
    """Runs the exchanges. It is idle unless the servers manage the CA, or federate through gateways."""

    def __init__(
        self,
        context: ServerContext,
        router: Router,
        routes: ServerRoutes,
        dialer: Dialer,
        roles: RoleExchange,
        keyring: Keyring | None,
    ) -> None:
        self._context = context
        self._membership = context.membership
        self._routes = routes
        self.dialer = dialer
        self.on_unknown_root: Callable[[Destination], Awaitable[None]] | None = None
        """Is awaited when a partner does not know the root of our certificate."""
        self._is_managed = context.config.agent_ca.enabled
        self._is_enabled = self._is_managed or context.config.federates_through_gateways
        self._interval_s = INTERVAL_S if self._is_managed else UNMANAGED_INTERVAL_S
        self._gate = ExchangeGate(context, roles, keyring, Interests(context, self._introduce))
        self._selection = PartnerSelection(context, router, routes)
        self._links: dict[Destination, PartnerLink] = {}
        self._remote_links: dict[str, PartnerLink] = {}
        self._callers: dict[ExchangeConnection, None] = {}
        """An ordered set of the open connections that others have dialled."""
        self.exchanged_at: dict[str, float] = {}
        """By datacenter: the loop's time of the last exchange in either direction."""
        self._greeted: set[str] = set()
        """The datacenters with a connection that has been opened since the last `reconnect`."""
        self._has_other_key: dict[str, bool] = {}
        self._dialled_at: dict[str, float] = {}
        """By datacenter: the loop's time at which it last opened a connection to us."""
        context.membership.forget_removed_in(
            self.exchanged_at, self._dialled_at, self._has_other_key
        )

    def has_called_since(self, datacenter: str, pinged_at: float) -> bool:
        """Returns True if a datacenter still calls, although it last answered a ping at that loop time."""
        exchanged_at = self.exchanged_at.get(datacenter, -math.inf)
        # It may have been alive until the next ping was due.
        has_outlived = exchanged_at > pinged_at + QUIET_S + GREETING_S
        has_dialled = self._dialled_at.get(datacenter, -math.inf) > pinged_at + 1
        return (has_outlived or has_dialled) and self._was_heard(datacenter)

    def with_other_gossip_key(self) -> set[str]:
        """Returns the datacenters whose recent exchange shows that gossip with them cannot be decrypted."""
        differing = (name for name, differs in self._has_other_key.items() if differs)
        return set(filter(self._was_heard, differing))

    def _was_heard(self, datacenter: str) -> bool:
        since = asyncio.get_running_loop().time() - INTERVAL_S - GREETING_S
        return self.exchanged_at.get(datacenter, since) > since

    async def run(self) -> None:
        """Keeps one link for each partner, and notifies the links of changes, until it is cancelled."""
        membership = self._membership
        tasks: dict[Destination, asyncio.Task[None]] = {}
        self._links = {}
        async with TaskScope("membership") as scope:
            if self._is_managed:
                _ = scope.supervise("interests", self._gate.interests.follow)
            while self._is_enabled:
                record = membership.current
                logged = membership.logged_changes
                received = membership.received_changes
                self._update_links(scope, tasks)
                await membership.next_change(record, poll_delay_s(PARTNERS_S))
                if membership.current is record:
                    continue
                # `reconnect` replaces this set, so `forget_removed_in` cannot keep it.
                self._greeted -= membership.roles.removed
                introduced = introduced_branches(record, membership.current)
                if introduced is None and is_urgent(record, membership.current):
                    self._close_refused()
                self._push(
                    record,
                    introduced,
                    is_logged=logged != membership.logged_changes,
                    is_received=received != membership.received_changes,
                )
            await asyncio.Future()

    async def spread(
        self, away: Container[str] = (), timeout_s: float | None = None
    ) -> dict[str, Refusal | None]:
        """Calls all other datacenters now. Returns the failure of each, or None if it has our rows.

        It uses new connections, since an open one may be dead. It skips a site whose link is failing,
        if that site is often offline or `away`.
        """

        async def attempt(to: Destination) -> tuple[str, Refusal | None]:
            name = to.datacenter
            link = self._remote_links.get(name)
            if link and link.is_failing and (name in away or self._may_be_offline(name)):
                link.retry()
                return name, Refusal(link.error)
            is_branch = self._membership.roles.is_branch(name)
            try:
                async with asyncio.timeout(
                    min(timeout_s or GREETING_S, GREETING_S) if is_branch else timeout_s
                ):
                    await self.exchange_with(to)
            except (ExchangeError, TimeoutError) as error:
                return name, Refusal(str(error) or "timeout")
            return name, None

        return dict(await run_concurrently("spread", map(attempt, self._selection.all_remote())))

    async def exchange_with(self, to: Destination) -> None:
        """Exchanges the record with a server once. Raises `ExchangeError`."""
        connection = await self._connect(to, stays=False)
        await connection.stream.aclose()

    def renew(self, datacenter: str) -> None:
        """Replaces our connection to another datacenter, because its route has changed or is drained."""
        if link := self._remote_links.get(datacenter):
            link.renew()

    def reconnect(self) -> Collection[str]:
        """Calls the other datacenters on new connections. Returns a set that gains each one that responds.

        An open connection proves nothing after a pause, since its messages may have waited in a buffer.
        """
        self._greeted = set()
        for link in self._remote_links.values():
            link.renew()
        return self._greeted

    async def serve(self, stream: PushStream) -> None:
        """Responds to the calls of another server."""
        if self._is_managed and not (
            self._membership.current.machines or self._routes.heard_from_leader()
        ):
            # Its first start with this build. Until Raft has the state, the caller would seem to be refused.
            await self._membership.changed.wait(STARTING_S)
        if not self._is_enabled:
            return
        connection = ExchangeConnection(self._gate, stream, is_caller=False)
        greeted = self._greeted
        try:
            await connection.greet(stays=self._has_leader())
            greeted.add(connection.theirs.datacenter)
            self._dialled_at[connection.theirs.datacenter] = asyncio.get_running_loop().time()
            self._note_call(connection)
            self._callers[connection] = None
            # A server that is cut off from its leader must not keep the caller from reaching the others.
            while connection.stays and self._has_leader():
                await connection.respond(idle_s=3 * self._interval_s)
                self._note_call(connection)
                await asyncio.sleep(0)  # The next request may be in the buffer already.
        except (ProconsulError, TimeoutError) as error:
            log.debug("the membership exchange with a caller has ended: %s", error)
        finally:
            self._callers.pop(connection, None)

    def _has_leader(self) -> bool:
        return self._context.is_leader or self._routes.leader() is not None

    # -- links

    def _partners(self) -> set[Destination]:
        return self._selection.partners(self._remote_links)

    def _update_links(self, scope: TaskScope, tasks: dict[Destination, asyncio.Task[None]]) -> None:
        partners = self._partners()
        for gone in [to for to, task in tasks.items() if to not in partners or task.done()]:
            tasks.pop(gone).cancel()
            del self._links[gone]
        for to in partners - tasks.keys():
            link = PartnerLink(
                partial(self._connect, to, stays=True), self._note_exchange, self._interval_s
            )
            self._links[to] = link
            tasks[to] = scope.spawn(to.datacenter, link.run())
        self._remote_links = {to.datacenter: link for to, link in self._links.items()}
        self._remote_links.pop(self._context.datacenter, None)
        for name, link in self._remote_links.items():
            if link.is_failing:
                link.retries.max_s = (
                    OFFLINE_RETRY_S_MAX if self._may_be_offline(name) else RETRY_S_MAX
                )

    def _may_be_offline(self, datacenter: str) -> bool:
        is_declared = self._membership.roles.reachability(datacenter).often_offline
        is_primary = datacenter == self._context.config.identity.primary_datacenter
        return is_declared and not is_primary and not self._was_heard(datacenter)

    def _push(
        self, before: Membership, introduced: set[str] | None, *, is_logged: bool, is_received: bool
    ) -> None:
        """Passes on the changes since `before`, which are from our log, from other servers, or both.

        If they only introduce some branches, the other branches get them later.
        """
        context = self._context
        record = self._membership.current
        is_flooded = is_urgent(before, record)
        crosses_wan = is_flooded or is_logged or context.config.identity.is_primary
        has_new_routes = record.roles != before.roles
        unconcerned = frozenset() if introduced is None else record.roles.branches - introduced
        if is_logged and context.is_leader:
            self._selection.note_own_change()
        for to, link in self._links.items():
            name = to.datacenter
            is_local = name == context.datacenter
            if name in unconcerned and not is_local:
                if crosses_wan:
                    link.push(BRANCH_BATCH_S)
                continue
            if (is_local and is_received) or (not is_local and crosses_wan):
                link.push(0 if is_flooded else BATCH_S)
            if has_new_routes or record.datacenters.get(name) != before.datacenters.get(name):
                link.retry()

    def _introduce(self, datacenters: set[str] | None) -> None:
        """Calls these datacenters, or all, because two branches may have become related."""
        for name, link in self._remote_links.items():
            if datacenters is None or name in datacenters:
                link.push(BATCH_S)

    def _close_refused(self) -> None:
        """Closes idle connections too. Each message is checked anyway."""
        dialled = (link.connection for link in self._links.values() if link.connection)
        for connection in (*self._callers, *dialled):
            try:
                connection.check()
            except ProconsulError:
                connection.stream.abort()

    # -- exchanges

    async def _connect(self, to: Destination, *, stays: bool) -> ExchangeConnection:
        """Dials, and makes the first exchange. The caller closes the stream. Raises `ExchangeError`."""
        greeted = self._greeted
        try:
            async with AsyncExitStack() as on_failure:
                stream = await self._dial(to)
                on_failure.push_async_callback(stream.aclose)
                connection = ExchangeConnection(self._gate, stream, is_caller=True)
                await connection.greet(stays=stays)
                on_failure.pop_all()
        except (ProconsulError, TimeoutError) as error:
            log.debug("failed to exchange the membership record with %s: %s", to.datacenter, error)
            branches = self._membership.roles.branches - {self._context.datacenter}
            may_readmit = to.datacenter not in branches
            if self.on_unknown_root and may_readmit and isinstance(error, TlsOwnAuthorityError):
                await self.on_unknown_root(to)  # noqa: ASYNC120 - a cancelled call needs no error
            raise ExchangeError(str(error) or "timeout") from error
        greeted.add(connection.theirs.datacenter)
        self._note_exchange(connection)
        return connection

    async def _dial(self, to: Destination) -> PushStream:
        deadline = asyncio.get_running_loop().time() + GREETING_S
        return await self.dialer.dial(to, Purpose.MEMBERSHIP, deadline)

    def _note_call(self, connection: ExchangeConnection) -> None:
        name = connection.theirs.datacenter
        if link := self._remote_links.get(name):
            link.their_root = connection.synced.root
            if not self._was_heard(name):
                link.retry()
        self._note_exchange(connection)

    def _note_exchange(self, connection: ExchangeConnection) -> None:
        name = connection.theirs.datacenter
        self.exchanged_at[name] = asyncio.get_running_loop().time()
        self._has_other_key[name] = connection.has_other_gossip_key
