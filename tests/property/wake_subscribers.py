"""Subscribes to every topic of the publisher, and compares the sum of the events with ordinary reads."""

import asyncio
from contextlib import closing, suppress
from typing import Any

from msgspec import UNSET

from proconsul.domain.errors import DomainError
from proconsul.rpc import methods
from proconsul.runtime.scope import TaskScope
from proconsul.server.streaming.publisher import EventPublisher, SubscriptionResetError
from proconsul.server.streaming.topics import Subject, Topic
from tests.property.wake_peers import PEER
from tests.property.wake_queries import FIELDS
from tests.support.http_in_memory import HttpInMemory

_NAMES = sorted({fields["service_name"] for fields in FIELDS[methods.HEALTH_SERVICE_NODES]})
SUBJECTS = [
    *(
        Subject(topic, name, peer=peer)
        for topic in (Topic.HEALTH, Topic.CONNECT)
        for name in _NAMES
        for peer in ("", PEER)
    ),
    *(
        Subject(Topic.CONFIG_ENTRIES, "", kind)
        for kind in ("service-resolver", "service-intentions")
    ),
    Subject(Topic.CONFIG_ENTRIES, "web", "service-defaults"),
    Subject(Topic.SERVICE_LIST),
]


def _key(subject: Subject, row: Any) -> Any:
    return (row.node.node, row.service.id) if subject.is_health else getattr(row, "name", row)


class Subscribers:
    def __init__(
        self, http: HttpInMemory, publisher: EventPublisher, scope: TaskScope, token: str
    ) -> None:
        self._http = http
        self._token = token
        self.publisher = publisher
        self._rows: dict[Subject, dict[Any, Any]] = {subject: {} for subject in SUBJECTS}
        for subject in SUBJECTS:
            _ = scope.spawn("subscriber", self._follow(subject, self._rows[subject]))

    async def _follow(self, subject: Subject, rows: dict[Any, Any]) -> None:
        while True:
            with (
                suppress(SubscriptionResetError, DomainError),
                closing(await self.publisher.subscribe(subject, self._token)) as subscription,
            ):
                while event := await subscription.next():
                    for row in event.deletes:
                        del rows[_key(subject, row)]
                    rows.update({_key(subject, row): row for row in event.upserts})
            rows.clear()
            await asyncio.sleep(0.25)

    async def _read(self, subject: Subject) -> list[Any]:
        async def call(method: Any, **fields: Any) -> Any:
            request = method.request(datacenter="dc1", token=self._token, **fields)
            return await self._http.core.rpc(method, request)

        if subject.is_health:
            fields = {"service_name": subject.name, "connect": subject.topic is Topic.CONNECT}
            return (
                await call(methods.HEALTH_SERVICE_NODES, **fields, peer_name=subject.peer or UNSET)
            ).nodes or []
        if subject.topic is Topic.CONFIG_ENTRIES:
            entries = (await call(methods.CONFIG_ENTRY_LIST, kind=subject.kind)).entries or []
            return [entry for entry in entries if subject.name in {"", entry.name.lower()}]
        nodes = self._http.context.store.tables.services.values()
        typical = {row.service for rows in nodes for row in rows.values() if not row.kind}
        return list(typical & set((await call(methods.CATALOG_LIST_SERVICES)).services or ()))

    async def check(self) -> None:
        for subject, rows in self._rows.items():
            expected = {}
            with suppress(DomainError):
                expected = {_key(subject, row): row for row in await self._read(subject)}
            assert rows == expected, f"the subscriber is stale: {subject}"
