"""What this agent has registered: services and checks, and how far the catalog agrees.

The agent is the authority for its own node; `agent.sync` brings the catalog in
line (Consul's `agent/local/state.go`). Everything that changes an agent's registrations goes through
here. Subscribers are notified of every change, synchronously.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from copy import replace

from msgspec import Struct

from proconsul.agent.capacity import Capacity
from proconsul.domain.catalog.types import CRITICAL, HealthCheck, NodeService
from proconsul.runtime.time_limit import wait_for_event
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import Spellings
from proconsul.util.refusal import Refusal


class LocalStateError(ProconsulError):
    """A change that does not fit what is registered. HTTP clients see the text, which is Consul's."""


class ServiceEntry(Struct):
    """A service of this node. `in_sync` means that the catalog has the same."""

    service: NodeService
    token: str = ""
    in_sync: bool = False
    deleted: bool = False
    refusal: Refusal | None = None
    """Why the servers last refused it, if it has a field that some releases cannot store."""


class CheckEntry(Struct):
    """A check of this node or of one of its services."""

    check: HealthCheck
    token: str = ""
    in_sync: bool = False
    deleted: bool = False
    critical_since: float | None = None
    """On the monotonic clock; None while not critical."""
    deferred_until: float | None = None
    """If only the output changed, it is not sent before this time (`check_update_interval`)."""
    in_catalog: HealthCheck | None = None
    """The row that the catalog last had or accepted; None if the agent knows of none."""


class LocalState:
    """Services and checks by id. `now` arguments are seconds on the monotonic clock."""

    def __init__(
        self, node: str, update_interval_s: float, *, discard_output: bool = False
    ) -> None:
        self._node = node
        self._update_interval_s = update_interval_s
        self.discard_output = discard_output
        self._services: dict[str, ServiceEntry] = {}
        self._checks: dict[str, CheckEntry] = {}
        self._service_ids = Spellings()
        self._check_ids = Spellings()
        self._of_service: dict[str, dict[str, CheckEntry]] = {}
        """The same checks by service ID and check ID. Those of the node are under the empty ID."""
        self._subscribers: dict[str | None, dict[Callable[[], None], None]] = {}
        """Ordered sets of callbacks, by the service ID that they follow. Those under None follow all."""
        self.capacity = Capacity()
        """Deregistered entries keep their capacity until they are forgotten, since they are still in
        memory."""
        self.node_in_sync = False
        self.version = 0
        """Grows with every change."""

    # -- reading ---------------------------------------------------------------------------

    def services(self) -> dict[str, NodeService]:
        """Registered services by id."""
        return {i: e.service for i, e in self._services.items() if not e.deleted}

    def service(self, service_id: str) -> NodeService | None:
        """One service."""
        entry = self._services.get(service_id)
        return None if entry is None or entry.deleted else entry.service

    def services_in_any_case(self, service_id: str) -> Iterator[NodeService]:
        """Yields the services that have this ID in the catalog, which ignores case."""
        return filter(None, map(self.service, self._service_ids.of(service_id)))

    def service_token(self, service_id: str) -> str:
        """The token a service was registered with, "" for none."""
        entry = self._services.get(service_id)
        return entry.token if entry else ""

    def checks(self) -> dict[str, HealthCheck]:
        """Registered checks by id."""
        return {i: e.check for i, e in self._checks.items() if not e.deleted}

    def check(self, check_id: str) -> HealthCheck | None:
        """One check."""
        entry = self._checks.get(check_id)
        return None if entry is None or entry.deleted else entry.check

    def checks_in_any_case(self, check_id: str) -> Iterator[HealthCheck]:
        """Yields the checks that have this ID in the catalog, which ignores case."""
        return filter(None, map(self.check, self._check_ids.of(check_id)))

    def checks_of(self, service_id: str) -> list[HealthCheck]:
        """The checks of one service, or those of the node for the empty ID."""
        return [entry.check for entry in self.check_entries_of(service_id) if not entry.deleted]

    def checks_for(self, service_id: str) -> list[HealthCheck]:
        """The checks that count for a service: the node's, and its own."""
        return self.checks_of("") + (self.checks_of(service_id) if service_id else [])

    def critical_for(self, now: float) -> Iterator[tuple[HealthCheck, float]]:
        """Checks that are critical, and for how many seconds."""
        for entry in self._checks.values():
            if not entry.deleted and entry.critical_since is not None:
                yield entry.check, now - entry.critical_since

    def stats(self) -> dict[str, str]:
        """For `consul info`."""
        return {"services": str(len(self.services())), "checks": str(len(self.checks()))}

    def subscribe(
        self, callback: Callable[[], None], service_id: str | None = None
    ) -> Callable[[], None]:
        """Call `callback()` after every change, until the returned function is called.

        With `service_id`, only changes of that service and its checks count. The empty ID means the node.
        """
        callbacks = self._subscribers.setdefault(service_id, {})
        callbacks[callback] = None

        def unsubscribe() -> None:
            del callbacks[callback]
            if not callbacks:
                del self._subscribers[service_id]

        return unsubscribe

    # -- changing --------------------------------------------------------------------------

    async def service_changed(self, service_id: str, timeout_s: float) -> None:
        """Return when a service is registered, changed or removed, or after `timeout_s`."""
        before = self.service(service_id)
        changed = asyncio.Event()

        def look() -> None:
            if self.service(service_id) != before:
                changed.set()

        unsubscribe = self.subscribe(look, service_id)
        try:
            await wait_for_event(changed, timeout_s)
        finally:
            unsubscribe()

    def add_service(self, service: NodeService, token: str = "") -> None:
        """Register or replace."""
        old = self._services.get(service.id)
        unchanged = (
            old is not None
            and not old.deleted
            and old.service.is_same(service)
            and old.token == token
        )
        if unchanged:
            return
        self._services[service.id] = ServiceEntry(service, token)
        self._service_ids.add(service.id)
        self._changed(service.id)

    def remove_service(self, service_id: str) -> None:
        """Deregister a service and its checks. Raises `LocalStateError` if there is none."""
        entry = self._services.get(service_id)
        if entry is None or entry.deleted:
            raise LocalStateError(
                f'Unknown service "{service_id}". Ensure that the service ID is passed, '
                "not the service name."
            )
        entry.deleted = True
        entry.in_sync = False
        for check in self.check_entries_of(service_id):
            check.deleted = True
            check.in_sync = False
        self._changed(service_id)

    def add_check(self, check: HealthCheck, token: str = "", *, now: float) -> None:
        """Register or replace. Raises `LocalStateError` if its service does not exist."""
        self.add_checks((check,), token, now=now)

    def add_checks(self, checks: Iterable[HealthCheck], token: str, *, now: float) -> None:
        """Register or replace several checks as one change. Raises `LocalStateError` like `add_check`."""
        changed: set[str] = set()
        for given in checks:
            service = self.owner(given)
            check = replace(
                given,
                node=self._node,
                output="" if self.discard_output else given.output,
                service_name=service.service if service else given.service_name,
                service_tags=service.tags if service else given.service_tags,
            )
            if (old := self._checks.get(check.check_id)) is not None:
                changed.add(old.check.service_id)
            changed.add(check.service_id)
            self._put(
                CheckEntry(check, token, critical_since=now if check.status == CRITICAL else None)
            )
        if changed:
            self._changed(*changed)

    def _put(self, entry: CheckEntry) -> None:
        check = entry.check
        old = self._checks.get(check.check_id)
        if old is not None and old.check.service_id != check.service_id:
            self._unlist(old.check)
        elif old is not None and not old.deleted:
            entry.in_catalog = old.in_catalog
        self._checks[check.check_id] = entry
        self._check_ids.add(check.check_id)
        self._of_service.setdefault(check.service_id, {})[check.check_id] = entry

    def _unlist(self, check: HealthCheck) -> None:
        entries = self._of_service[check.service_id]
        del entries[check.check_id]
        if not entries:
            del self._of_service[check.service_id]

    def owner(self, check: HealthCheck) -> NodeService | None:
        """The service of a check, None for the node's. Raises `LocalStateError` if it is missing."""
        if not check.service_id:
            return None
        service = self.service(check.service_id)
        if service is None:
            raise LocalStateError(f'ServiceID "{check.service_id}" does not exist')
        return service

    def remove_check(self, check_id: str) -> None:
        """Deregister. Raises `LocalStateError` if there is none."""
        entry = self._checks.get(check_id)
        if entry is None or entry.deleted:
            raise LocalStateError(f'Unknown check "{check_id}"')
        entry.deleted = True
        entry.in_sync = False
        self._changed(entry.check.service_id)

    def update_check(self, check_id: str, status: str, output: str, now: float) -> None:
        """Record a check's result. Unknown checks are ignored: they raced with a removal."""
        entry = self._checks.get(check_id)
        if entry is None or entry.deleted:
            return
        if status == CRITICAL:
            entry.critical_since = now if entry.critical_since is None else entry.critical_since
        else:
            entry.critical_since = None
        if self.discard_output:
            output = ""
        if entry.check.status == status and entry.check.output == output:
            return
        # A check starts as critical, and the reason of its first failure must not wait.
        is_first_reason = status == CRITICAL and not entry.check.output
        only_output = entry.check.status == status and not is_first_reason
        entry.check = replace(entry.check, status=status, output=output)
        if only_output and self._update_interval_s > 0 and entry.in_sync:
            if entry.deferred_until is None:
                entry.deferred_until = now + self._update_interval_s
            return
        entry.in_sync = False
        entry.deferred_until = None
        self._changed(entry.check.service_id)

    def flush_deferred(self, now: float) -> float | None:
        """Let anti-entropy send outputs that have waited long enough. Returns when the next is due."""
        earliest: float | None = None
        changed: set[str] = set()
        for entry in self._checks.values():
            due = entry.deferred_until
            if due is None:
                continue
            if due <= now:
                entry.deferred_until = None
                entry.in_sync = False
                changed.add(entry.check.service_id)
            elif earliest is None or due < earliest:
                earliest = due
        if changed:
            self._changed(*changed)
        return earliest

    def _changed(self, *service_ids: str) -> None:
        self.version += 1
        for followed in (None, *service_ids):
            for callback in list(self._subscribers.get(followed, ())):
                callback()

    # -- what anti-entropy works on --------------------------------------------------------

    def service_entries(self) -> dict[str, ServiceEntry]:
        """All of them, deleted ones too. For anti-entropy alone."""
        return self._services

    def check_entries(self) -> dict[str, CheckEntry]:
        """All of them, deleted ones too. For anti-entropy alone."""
        return self._checks

    def check_entries_of(self, service_id: str) -> list[CheckEntry]:
        """The checks of one service, deleted ones too."""
        return list(self._of_service.get(service_id, {}).values())

    def forget_service(self, entry: ServiceEntry) -> None:
        """The catalog has dropped a deleted service, unless it was registered anew meanwhile."""
        if self._services.get(entry.service.id) is entry:
            del self._services[entry.service.id]
            self._service_ids.discard(entry.service.id)
            self.capacity.free("service", entry.service.id)

    def forget_check(self, entry: CheckEntry) -> None:
        """The catalog has dropped a deleted check, unless it was registered anew meanwhile."""
        if self._checks.get(entry.check.check_id) is entry:
            self._unlist(self._checks.pop(entry.check.check_id).check)
            self._check_ids.discard(entry.check.check_id)
            self.capacity.free("check", entry.check.check_id)

    def mark_foreign_service(self, service: NodeService) -> None:
        """The catalog has a service of this node that we do not: deregister it there."""
        self._services[service.id] = ServiceEntry(service, deleted=True)

    def mark_foreign_check(self, check: HealthCheck) -> None:
        """The catalog has a check of this node that we do not: deregister it there."""
        self._put(CheckEntry(check, deleted=True))

    def adopt_tags(self, service_id: str, tags: list[str] | None) -> None:
        """`EnableTagOverride`: the catalog's tags win over ours."""
        entry = self._services[service_id]
        entry.service = replace(entry.service, tags=tags)
