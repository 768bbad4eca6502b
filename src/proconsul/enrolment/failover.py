"""Keeps the `service-failover` entries of added services, and reports names without a choice.

A choice is part of the machine's signed claim, and the primary handles one claim at a time. It asks every
catalog once for instances that were registered by hand, and refuses a new protocol unless every catalog
responds. A machine cannot overrule another datacenter's choice.

No proxy watches an unlisted datacenter. If that has an instance, its leader records the name, and its own
calls stay local. A choice that a restore has lost means no failover, and a warning.

A datacenter stays listed after it removes a shared service, so an instance that is later registered there by
hand counts as shared. `federation what-if` wrongly predicts failover once all instances are deregistered in a
datacenter without a choice.

See docs/design/calls.md.
"""

import asyncio
import logging
from collections.abc import Iterator, Set
from copy import replace

from proconsul.compat.capabilities import Capability
from proconsul.domain.enrolment.grants import service_of
from proconsul.domain.enrolment.namesakes import LOCAL_NAMESAKES, Choices
from proconsul.domain.federation.membership_rows import ListedToken
from proconsul.domain.federation.row_maps import lookup
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.kinds import DELETE, UPSERT_CAS, WILDCARD, ConfigEntry
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.config_entries.service_failover import (
    NEAREST,
    SERVICE_FAILOVER,
    ServiceFailoverConfigEntry,
)
from proconsul.enrolment.tokens import PAUSE_S
from proconsul.rpc.blocking import next_change
from proconsul.runtime.scheduler import run_steps
from proconsul.server.context import ServerContext
from proconsul.util.refusal import Refusal

log = logging.getLogger("proconsul.enrolment")


def service_tokens(context: ServerContext) -> dict[str, list[ListedToken]]:
    """Returns the valid tokens of added services by service, except for those of other branches."""
    record = context.membership.refresh()
    found: dict[str, list[ListedToken]] = {}
    for token in lookup(record.tokens, _by_has_service, True):
        if record.roles.is_other_branch(token.datacenter, here=context.datacenter):
            continue
        name = service_of(token.kind)
        is_granted = name and record.grant(token.enrolment_id, name).is_active
        if is_granted and context.membership.ledger.is_valid(token):
            found.setdefault(name, []).append(token)
    return found


def _by_has_service(token: ListedToken) -> bool:
    return bool(service_of(token.kind))


def stored_entry(context: ServerContext, name: str) -> ServiceFailoverConfigEntry | None:
    """Returns the entry of a service, or the default for `*`."""
    entry = context.store.config_entries.find(SERVICE_FAILOVER, name)
    return entry if isinstance(entry, ServiceFailoverConfigEntry) else None


def older_server(context: ServerContext) -> Refusal | None:
    """Returns the error that names a server without `FAILOVER_LISTS`, or None."""
    consequence = "cannot keep services of one name separate"
    return context.replicas.refusal_anywhere(Capability.FAILOVER_LISTS, consequence)


def first_choices(context: ServerContext, holders: Set[str]) -> Choices:
    """Returns the choices for a name without an entry. If a restore has lost them, nothing is shared."""
    if len(holders) > 1:
        return Choices(frozenset())
    return Choices(None if older_server(context) else frozenset(holders))


def upsert(context: ServerContext, entry: ConfigEntry) -> ConfigEntryRequest | None:
    """Returns the request that replaces the present version of an entry, or None if that is equal."""
    if stored := context.store.config_entries.find(entry.kind, entry.name):
        entry = replace(entry, create_index=stored.create_index, modify_index=stored.modify_index)
    return None if entry == stored else ConfigEntryRequest(UPSERT_CAS, context.datacenter, entry)


async def keep_entries(context: ServerContext, lock: asyncio.Lock) -> None:
    """A routine of the primary's leader. Claims hold `lock` from their choice until their token exists."""
    while True:
        async with lock:
            if request := next(_changes(context), None):
                await context.apply(MessageType.CONFIG_ENTRY, request)
                continue
        entries = context.store.config_entries.all_of_type(ServiceFailoverConfigEntry)
        await next_change((entries.watch, context.store.metadata.version().watch))
        await asyncio.sleep(PAUSE_S)


def _changes(context: ServerContext) -> Iterator[ConfigEntryRequest]:
    """Each added service and each name of a branch gets an entry, unless an operator's entry covers it."""
    tokens = service_tokens(context)
    default = stored_entry(context, WILDCARD)
    stored = {row.name for row in context.store.config_entries.all(SERVICE_FAILOVER).value}
    branches: dict[str, set[str]] = {}
    for branch, names in context.membership.roles.granted_names.items():
        for name in names:
            branches.setdefault(name, set()).add(branch)
    for name in sorted({*stored, *tokens, *branches}):
        holders = {token.datacenter for token in tokens.get(name, ())}
        entry = stored_entry(context, name)
        choices = Choices.of(entry) if entry or default else first_choices(context, holders)
        if choices is None:
            continue
        if granted := branches.get(name):
            holders |= granted
            shared = None if choices.shared is None else choices.shared | granted
            choices = Choices(shared, choices.separate - granted)
        # A default of `nearest` must not merge services that are, or may be, separate.
        keeps_apart = choices.separate or (
            choices.shared is not None and choices.undecided(holders)
        )
        is_replaced = default and not (default.mode == NEAREST and keeps_apart)
        if entry and (is_replaced or not holders):
            yield ConfigEntryRequest(DELETE, context.datacenter, entry)
        elif request := upsert(context, choices.entry(name, holders)):
            has_lists = choices.shared or choices.separate
            if not (has_lists and older_server(context)):
                yield request


async def keep_local_namesakes(context: ServerContext) -> None:
    """A routine of every leader. It also finds the instances that were not added by `services add`."""
    store = context.store
    while True:
        entries = store.config_entries.all_of_type(ServiceFailoverConfigEntry)
        watches = []
        before = set(store.metadata.get(LOCAL_NAMESAKES).value or ())
        names = set()
        for entry in entries.value:
            choices = Choices.of(entry)
            if not (choices and choices.leaves_out(context.datacenter)):
                continue
            found = await run_steps(store.catalog.check_service_nodes(entry.name, connect=True))
            if found.value or entry.name in before:
                names.add(entry.name)
            else:
                watches.append(found.watch)
        if names != before:
            await context.put_record(LOCAL_NAMESAKES, sorted(names) or None)
            log.info("these services do not fail over until a choice is made: %s", sorted(names))
        await next_change([store.catalog.merged(entries.watch, watches)])
        await asyncio.sleep(PAUSE_S)


def undecided(context: ServerContext) -> Iterator[tuple[str, set[str], bool]]:
    """Yields (service, the datacenters that have to choose, whether their calls fail over).

    Instances that were registered by hand count only in this datacenter. A branch makes no choices.
    """
    if context.is_branch:
        return
    store = context.store
    tokens = service_tokens(context)
    local = store.metadata.get(LOCAL_NAMESAKES).value or ()
    for entry in store.config_entries.all(SERVICE_FAILOVER).value:
        if choices := Choices.of(entry):
            holders = {token.datacenter for token in tokens.get(entry.name, ())}
            if entry.name in local or (
                choices.shared is None and store.catalog.has_service(entry.name)
            ):
                holders.add(context.datacenter)
            if datacenters := choices.undecided(holders):
                yield entry.name, datacenters, choices.shared is None
