"""Writes that are proposed to Raft but not applied yet, by the rows that they change.

An endpoint evaluates a caller's permissions by stored rows before it proposes a write. A write that is
already in the log could change such a row in between, so that the caller overwrites what belongs to somebody
else. The leader therefore waits until no write to the same rows is in flight, then authorizes and proposes
without suspending. The log keeps the order of proposals: nothing comes between the authorization and the
change. This needs no field in the commands, which stay as Consul's servers know them.

The same wait protects a check that a row exists. Consul has one command for creating and for updating a
token, policy, role or binding rule. If the log already had the deletion of a token, the update would create
that token again, and both operators would get a success.
"""

import asyncio
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Hashable,
    Iterable,
    Iterator,
    Sequence,
)
from contextlib import asynccontextmanager
from itertools import chain
from typing import Any
from weakref import WeakValueDictionary

from proconsul.domain.catalog.types import (
    DeregisterRequest,
    HealthCheck,
    NodeService,
    RegisterRequest,
)
from proconsul.domain.kv.txn import TxnRequest, writes
from proconsul.domain.log.messages import MessageType
from proconsul.runtime.scheduler import FairSemaphore
from proconsul.runtime.wakeup import Signal
from proconsul.state.keys import uuid_key
from proconsul.state.store import Store
from proconsul.util.gocase import go_lower

WAIT_S = 30.0
"""The longest time that a write waits for others to the same rows."""
DOUBTED_ROWS_MAX = 4096
"""If more rows are in doubt, all rows count as such."""
_NO_ROWS: frozenset[Hashable] = frozenset()
AWAITED_ONLY_WITH_ACLS = frozenset({MessageType.REGISTER, MessageType.DEREGISTER, MessageType.TXN})
"""Only ACL checks wait for these commands, so their rows are not marked if ACLs are disabled."""


class WritesInFlight:
    """`barrier` returns once all earlier proposals are applied."""

    def __init__(self, barrier: Callable[[], Awaitable[None]]) -> None:
        self._barrier = barrier
        self._rows: dict[Hashable, int] = {}
        """The number of writes in progress, for each row that has any."""
        self._ended = Signal()
        self._undecided = 1
        """Counts the writes of unknown outcome. The first stands for the writes of former leaders."""
        self._decided = 0
        """The outcome of all writes up to this number is known."""
        self._of_any_row = 1
        """The number of the last write of unknown outcome that may change any row."""
        self._of_row: dict[Hashable, int] = {}
        """The number of the last write of unknown outcome, for each row."""
        self._locks: WeakValueDictionary[Hashable, FairSemaphore] = WeakValueDictionary()

    @asynccontextmanager
    async def exclusively(self, row: Hashable) -> AsyncIterator[None]:
        """Locks a row for several commands, and first waits until the outcome of earlier ones is known."""
        rows = frozenset((row,))
        lock = self._locks.setdefault(row, FairSemaphore(1))
        async with lock.slot():
            await self.settled(rows)
            try:
                yield
            except BaseException:
                self.doubt(rows)
                raise

    def doubt(self, rows: frozenset[Hashable] | None = None) -> None:
        """Notes that the log may have a write to these rows, or to any row, whose outcome is unknown."""
        self._undecided += 1
        if rows is None or len(self._of_row) + len(rows) > DOUBTED_ROWS_MAX:
            self._of_any_row = self._undecided
            self._of_row.clear()
        else:
            self._of_row.update(dict.fromkeys(rows, self._undecided))

    def is_in_doubt(self, row: Hashable) -> bool:
        """Returns True if `doubt` has named `row`, and that write may still be waiting in the log."""
        return row in self._of_row

    async def track[T](self, rows: frozenset[Hashable], write: Awaitable[T]) -> T:
        """Returns the result of `write`, and marks its rows while it is proposed and applied."""
        for row in rows:
            self._rows[row] = self._rows.get(row, 0) + 1
        try:
            return await write
        except BaseException:  # it may still be applied later, although the caller got an error
            self.doubt(rows)
            raise
        finally:
            for row in rows:
                if others := self._rows.pop(row) - 1:
                    self._rows[row] = others
            self._ended.fire()

    async def settled(self, rows: frozenset[Hashable]) -> None:
        """Returns once no write to any of `rows` is in progress. Raises `TimeoutError` and Raft's errors."""
        deadline = None
        while True:
            if not self._rows.keys().isdisjoint(rows):
                now = asyncio.get_running_loop().time()
                deadline = deadline or now + WAIT_S
                if now >= deadline or not await self._ended.wait(deadline - now):
                    raise TimeoutError("another write to the same rows is not finished")
            elif self._decided < self._last_undecided(rows):
                await self.decide()
            else:
                return

    async def decide(self) -> None:
        """Returns once the outcome of all writes that are in doubt now is known. Raises Raft's errors."""
        seen = self._undecided
        await self._barrier()
        self._decided = max(self._decided, seen)
        self._of_row = {row: at for row, at in self._of_row.items() if at > self._decided}

    def _last_undecided(self, rows: frozenset[Hashable]) -> int:
        """Returns the last write of unknown outcome that may change one of `rows`.

        Other writes do not count. Otherwise their callers could block this one for ever.
        """
        doubted = rows.intersection(self._of_row) if self._of_row else ()
        return max(self._of_any_row, *(self._of_row[row] for row in doubted), 0)


def rows_of(
    type_: MessageType, request: Any, store: Store, *, authorizing: bool = False
) -> frozenset[Hashable]:
    """Returns the rows that a command changes or, with `authorizing`, those that decide about the permissions
    for it.

    The two differ so that writes of different services on one node do not wait for each other.
    """
    if type_ is MessageType.KVS:  # most writes
        return _NO_ROWS
    if type_ is MessageType.REGISTER:
        return frozenset(_registered(request, store, authorizing=authorizing))
    if type_ is MessageType.DEREGISTER:
        return frozenset(_deregistered(request, authorizing=authorizing))
    if type_ is MessageType.TXN:
        return frozenset(_transacted(request, store, authorizing=authorizing))
    if type_ is MessageType.SESSION and authorizing:
        return frozenset((("session name", go_lower(request.session.node), request.session.name),))
    if type_ is MessageType.SYSTEM_METADATA and request.entry is not None:
        return frozenset((("metadata", request.entry.key),))
    if type_ is MessageType.CONNECT_CA and request.provider_state is not None:
        return frozenset((("metadata", request.provider_state.id),))  # it may be a portable record
    if type_ is MessageType.PREPARED_QUERY and request.query is not None:
        return frozenset((("query", uuid_key(request.query.id)),))
    if type_ in (MessageType.CONFIG_ENTRY, MessageType.SERVICE_INTENTIONS):
        return frozenset((("config entry", request.entry.kind, go_lower(request.entry.name)),))
    if type_ is MessageType.ENTRY_TRANSACTION:
        return frozenset(("config entry", *change.key) for change in request.changes)
    if type_ is MessageType.PEERING_WRITE:
        return rows_of_peer(request.peering.name)
    if type_ is MessageType.PEERING_DELETE:
        return rows_of_peer(request.name)
    if type_ is MessageType.PEERING_TERMINATE:
        peering = store.peerings.with_id(request.id).value
        return rows_of_peer(peering.name) if peering else _NO_ROWS
    return frozenset(("acl", uuid_key(row_id)) for row_id in _acl_ids(type_, request))


def _acl_ids(type_: MessageType, request: Any) -> Iterable[str]:
    """Returns the IDs that an ACL command writes or deletes. No accessor may be the secret of a token."""
    match type_:
        case MessageType.ACL_TOKEN_SET:
            pairs = ((token.accessor_id, token.secret_id) for token in request.tokens or ())
            return chain.from_iterable(pairs)
        case MessageType.ACL_TOKEN_DELETE:
            return request.token_ids or ()
        case MessageType.ACL:
            return (request.acl.id,)
        case MessageType.ACL_POLICY_SET:
            return (policy.id for policy in request.policies or ())
        case MessageType.ACL_POLICY_DELETE:
            return request.policy_ids or ()
        case MessageType.ACL_ROLE_SET:
            return (role.id for role in request.roles or ())
        case MessageType.ACL_ROLE_DELETE:
            return request.role_ids or ()
        case MessageType.ACL_BINDING_RULE_SET:
            return (rule.id for rule in request.binding_rules or ())
        case MessageType.ACL_BINDING_RULE_DELETE:
            return request.binding_rule_ids or ()
        case MessageType.ACL_AUTH_METHOD_SET:
            return (method.name for method in request.auth_methods or ())
        case MessageType.ACL_AUTH_METHOD_DELETE:
            return request.auth_method_names or ()
        case _:
            return ()


def rows_of_peer(peer: str) -> frozenset[Hashable]:
    """A peering and its imports count as one row. So a peer never delays a write to our own catalog."""
    return frozenset((("peering", go_lower(peer)),))


def _transacted(request: TxnRequest, store: Store, *, authorizing: bool) -> Iterator[Hashable]:
    for op in request.ops or ():
        if op.kv is not None:  # its other parts are neither authorized nor applied
            continue
        # A row that is only read is not marked. Otherwise its readers could keep its owner waiting.
        if not authorizing and not writes(op):
            continue
        if op.node is not None:
            yield from _node(op.node.node.node, op.node.node.id, store)
        elif op.service is not None:
            yield _service(op.service.node, op.service.service)
        elif op.check is not None:
            yield from _checks(
                go_lower(op.check.check.node), (op.check.check,), authorizing=authorizing
            )


def _registered(request: RegisterRequest, store: Store, *, authorizing: bool) -> Iterator[Hashable]:
    node = go_lower(request.node)
    if authorizing or request.changes_node(store.tables.nodes.get(node)):
        yield from _node(request.node, request.id, store)
    if request.service is not None:
        yield _service(node, request.service)
    checks = (*(request.checks or ()), *((request.check,) if request.check else ()))
    if checks:
        yield from _checks(node, checks, authorizing=authorizing)


def _deregistered(request: DeregisterRequest, *, authorizing: bool) -> Iterator[Hashable]:
    node = go_lower(request.node)
    if request.service_id:
        yield "service", node, go_lower(request.service_id)
    elif request.check_id:
        yield "check", node, go_lower(request.check_id)
    if authorizing or not (request.service_id or request.check_id):
        yield "node", node


def _service(node: str, service: NodeService) -> Hashable:
    """The name serves as the ID of an instance that has none."""
    return "service", go_lower(node), go_lower(service.id or service.service)


def _checks(node: str, checks: Sequence[HealthCheck], *, authorizing: bool) -> list[Hashable]:
    rows: list[Hashable] = [
        ("check", node, go_lower(each.check_id or each.name)) for each in checks
    ]
    if authorizing:
        service_ids = {check.service_id for check in checks}
        rows += [("service", node, go_lower(each)) for each in service_ids if each]
    else:
        rows += [("session name", node, each.session_name) for each in checks if each.session_name]
    return rows


def _node(name: str, node_id: str, store: Store) -> Iterator[Hashable]:
    """Yields also the node that has this ID now, since it may lose its place to this one."""
    yield "node", go_lower(name)
    if node_id:
        yield "node id", go_lower(node_id)
        if (holder := store.tables.node_ids.get(go_lower(node_id))) is not None:
            yield "node", holder
