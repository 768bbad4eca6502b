"""Sends everything that differs from the catalog, several changes at a time."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from itertools import chain

from proconsul.agent.local_state import LocalState
from proconsul.agent.sync.catalog_writer import CatalogWriter
from proconsul.agent.sync.refusals import is_refusal
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.anti_entropy")

type SendChange = Callable[[], Awaitable[None]]
"""Sends one change to the servers."""

IN_FLIGHT_MAX = 8
"""How many changes are in flight at the same time. Servers write them to the disk together."""


async def send_changes(state: LocalState, writer: CatalogWriter) -> None:
    """Send everything that differs.

    A change that the servers refuse does not hold up the others: the first refusal is raised at the end.
    """
    refusals: list[ProconsulError] = []
    # A service is sent together with its checks, so the remaining checks come afterwards.
    for changes in (_services(state, writer), _checks(state, writer)):
        # A change that brings the node's own row is sent alone.
        if not state.node_in_sync and (send := next(changes, None)):
            await _attempt(send, refusals)
        await _send_together(changes, refusals)
    if not state.node_in_sync:
        await _attempt(writer.send_node, refusals)
    if refusals:
        raise refusals[0]


def _services(state: LocalState, writer: CatalogWriter) -> Iterator[SendChange]:
    """Each entry is looked up only just before it is sent: it may be replaced while others are sent."""
    services = state.service_entries()
    for service_id in list(services):
        entry = services.get(service_id)
        if entry is not None and not entry.in_sync:
            yield partial(writer.remove_service if entry.deleted else writer.send_service, entry)


def _checks(state: LocalState, writer: CatalogWriter) -> Iterator[SendChange]:
    """Looked up one by one, like services."""
    checks = state.check_entries()
    for check_id in list(checks):
        entry = checks.get(check_id)
        if entry is not None and not entry.in_sync:
            yield partial(writer.remove_check if entry.deleted else writer.send_check, entry)


async def _send_together(changes: Iterator[SendChange], refusals: list[ProconsulError]) -> None:
    """Send up to `IN_FLIGHT_MAX` changes at the same time.

    After an error that is not a refusal no further change is begun, and the error is raised.
    """
    first = next(changes, None)
    if first is None:
        return
    remaining = chain((first,), changes)
    failures: list[Exception] = []

    async def send_next() -> None:
        while not failures and (send := next(remaining, None)) is not None:
            try:
                await _attempt(send, refusals)
            except (ProconsulError, TimeoutError) as error:
                failures.append(error)
            await asyncio.sleep(0)  # on the leader, a change that needs no write does not suspend

    async with asyncio.TaskGroup() as group:
        for _ in range(IN_FLIGHT_MAX):
            group.create_task(send_next())
    if failures:
        raise failures[0]


async def _attempt(send: SendChange, refusals: list[ProconsulError]) -> None:
    """Send one change. If the servers refuse it, that is logged and added to `refusals`."""
    try:
        await send()
    except ProconsulError as error:
        if not is_refusal(error):
            raise
        log.warning("the servers refuse a registration: %s", error)
        refusals.append(error)
