"""One materialized view: the instances of a service as one token sees them."""

import asyncio
from typing import NamedTuple

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import encode
from proconsul.domain.catalog.compact import compact_instance
from proconsul.domain.catalog.subscriptions import ViewEvent, ViewOp, ViewRequest, digest_of
from proconsul.domain.catalog.types import CheckServiceNode, connect_target
from proconsul.domain.codec.decoding import decode_large
from proconsul.domain.port_forms import with_default_ports
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps, map_rows


class ViewKey(NamedTuple):
    """Identifies a view within a datacenter."""

    service: str
    connect: bool
    token: str
    peer: str = ""


class _Instance(NamedTuple):
    row: CheckServiceNode
    size: int


class View:
    """The rows that the events of a subscription add up to, and the readers that wait for them."""

    __slots__ = (
        "_instances", "authorizer", "id", "idle_s", "index", "is_filtered", "is_live", "is_refused", "key",
        "lost_at", "rows", "serial", "size", "waiters",
    )  # fmt: skip

    def __init__(self, view_id: int, key: ViewKey) -> None:
        self.id = view_id
        self.key = key
        self._instances: dict[tuple[str, ...], _Instance] = {}
        self.rows: list[CheckServiceNode] | None = None
        """In the order of the ordinary query, or None without a snapshot. A change makes a new list."""
        self.index = 0
        self.is_filtered = False
        """True if ACLs hide some of the instances."""
        self.serial = 0
        """Grows whenever `rows`, `index` or `is_filtered` change."""
        self.size = 0
        """The encoded size of the rows, in bytes."""
        self.is_live = False
        """True if the open channel keeps the rows current."""
        self.lost_at = 0.0
        """Unless it is live: the time up to which it has all changes, on the event loop's clock."""
        self.is_refused = False
        """True if the view will never have rows again."""
        self.idle_s = 0.0
        """About how long ago it was last read."""
        self.authorizer: Authorizer | None = None
        """The token's permissions at the last `?cached` read while the view was live."""
        self.waiters: list[asyncio.Future[None]] = []

    def request(self) -> Steps[ViewRequest]:
        """Returns the request that subscribes to this view, or resumes it."""
        encoded = yield from map_rows(self.rows or (), encode)
        (service, connect, token, peer) = self.key
        digest = digest_of(encoded) if encoded else ""
        if peer:
            return ViewRequest(
                id=self.id,
                service="",
                connect=connect,
                token=token,
                digest=digest,
                imported=(peer, service),
            )
        return ViewRequest(id=self.id, service=service, connect=connect, token=token, digest=digest)

    def apply(self, event: ViewEvent) -> Steps[None]:
        """Applies a snapshot or a delta. Readers see all of it or nothing. Raises `WireError`."""
        upserts = yield from map_rows(
            event.upserts or (),
            lambda data: _Instance(
                compact_instance(decode_large(with_default_ports(bytes(data)), CheckServiceNode)),
                len(data),
            ),
        )
        if self.is_refused:
            return
        is_snapshot = event.op is ViewOp.SNAPSHOT
        if is_snapshot or upserts or event.deletes:
            instances = {} if is_snapshot else self._instances
            for key in event.deletes or ():
                instances.pop(tuple(key), None)
            count = len(instances)
            instances.update({(new.row.node.node, new.row.service.id): new for new in upserts})
            if (len(instances) > count or self.key.connect) and not is_snapshot:
                instances = dict(
                    sorted(instances.items(), key=lambda item: self._rank(item[1].row))
                )
            self._instances = instances
            self.rows = [row for row, _ in instances.values()]
            self.size = sum(size for _, size in instances.values())
            self.serial += 1
        self.serial += self.index != event.index or self.is_filtered != event.is_filtered
        self.is_filtered = event.is_filtered
        self.index = event.index
        self.is_live = self.rows is not None
        self.wake()

    def _rank(self, row: CheckServiceNode) -> tuple[str, str, str]:
        """Terminating gateways follow the proxies of a service, by name."""
        service = row.service
        is_gateway = self.key.connect and connect_target(service) != go_lower(self.key.service)
        group = go_lower(service.service) if is_gateway else ""
        return group, go_lower(row.node.node), go_lower(service.id)

    def refuse(self) -> None:
        """Discards the rows for good."""
        self._instances = {}
        self.rows = None
        self.size = 0
        self.is_live = False
        self.is_refused = True
        self.wake()

    def wake(self) -> None:
        """Makes the waiting readers look at the view and its channel again."""
        for waiter in self.waiters:
            _resolve(waiter)

    async def wait(self, deadline: float) -> None:
        """Returns at the next `wake`, or at `deadline` on the event loop's clock."""
        loop = asyncio.get_running_loop()
        waiter = loop.create_future()
        self.waiters.append(waiter)
        timer = loop.call_at(deadline, _resolve, waiter)
        try:
            await waiter
        finally:
            timer.cancel()
            self.waiters.remove(waiter)
            self.idle_s = 0.0


def _resolve(waiter: asyncio.Future[None]) -> None:
    if not waiter.done():
        waiter.set_result(None)


class ViewVersion(NamedTuple):
    """Validates a cached response that was made from a view."""

    view: View
    serial: int

    def is_current(self, _index: int | None, /) -> bool:
        """Returns True if the view is live and unchanged. This counts as a read."""
        view = self.view
        view.idle_s = 0.0
        return view.serial == self.serial and view.is_live
