"""Applies `-shared`, `-separate` and `-protocol` of `services add`, on the issuer's leader.

A machine's tokens cannot write config entries. With a granted name, it may choose for its own datacenter, and
change the protocol of a service that has no other instance. It never changes an operator's entry.
A branch makes no choice, and keeps the protocol to itself (docs/design/branches.md).

See docs/design/calls.md.
"""

import asyncio
from collections.abc import Iterable, Set
from contextlib import suppress
from copy import replace
from typing import NamedTuple

from proconsul.domain.catalog.types import CheckServiceNode
from proconsul.domain.enrolment.grants import MANAGED_BY, branch_mark
from proconsul.domain.enrolment.machines import DNS
from proconsul.domain.enrolment.namesakes import SEPARATE, SHARED, Choices, listing
from proconsul.domain.enrolment.token_claims import ServiceSettings
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.membership_rows import ListedMachine
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.config_entries.service_defaults import protocol_of
from proconsul.domain.mesh.config_entries.service_failover import (
    NEAREST,
    ServiceFailoverConfigEntry,
)
from proconsul.domain.mesh.discovery_chain.types import ChainEntries
from proconsul.domain.mesh.service_options import PROTOCOLS
from proconsul.domain.options import ServiceSpecificRequest
from proconsul.enrolment import failover
from proconsul.mesh.config_entries.intentions import commit_entry
from proconsul.rpc import methods
from proconsul.runtime.scope import run_concurrently
from proconsul.server.acl.machine_tokens import token_of
from proconsul.server.context import ServerContext
from proconsul.state.errors import StateError
from proconsul.util.errors import ProconsulError

LOOKUP_S = 4.0


class SettingsRefusedError(DomainError):
    """The message says what the operator has to do."""


class MeshInstance(NamedTuple):
    datacenter: str
    node: str
    id: str
    """The ID of the application, and not of its sidecar."""


type Catalogs = dict[str, list[MeshInstance] | None]
"""The instances of a service by datacenter, or None where the catalog could not be read."""


def _reading_token(context: ServerContext) -> str:
    """Returns the oldest DNS token of any machine, or "". It reads all catalogs, and no claim chooses it."""
    tokens = (
        token_of(context, listed)
        for listed in context.membership.refresh().tokens.values()
        if listed.kind == DNS and context.membership.ledger.is_valid(listed)
    )
    oldest = min(filter(None, tokens), key=lambda token: token.create_index, default=None)
    return oldest.secret_id if oldest else ""


async def find_instances(
    context: ServerContext, service: str, leaving: ListedMachine | None = None
) -> Catalogs:
    """Reads the catalogs of all full members concurrently. A branch must not block or squat on a name.

    It omits the added instances of the `leaving` machine, whose deregistration may still be in flight.
    """
    token = _reading_token(context)

    def is_leaving(datacenter: str, row: CheckServiceNode) -> bool:
        if leaving is None or leaving.datacenter != datacenter:
            return False
        is_added = MANAGED_BY.items() <= (row.service.meta or {}).items()
        return is_added and leaving.node == row.node.node.lower()

    async def read(datacenter: str) -> list[MeshInstance] | None:
        request = ServiceSpecificRequest(
            datacenter=datacenter, service_name=service, connect=True, token=token, allow_stale=True
        )
        try:
            async with asyncio.timeout(LOOKUP_S):
                response = await context.call(methods.HEALTH_SERVICE_NODES, request)
        except ProconsulError, TimeoutError:
            return None
        # The index is 0 if the token may not read the service.
        if not (token and response.index) or response.is_filtered:
            return None
        return [
            MeshInstance(
                datacenter, row.node.node.lower(), row.service.proxy.destination_service_id
            )
            for row in response.nodes or ()
            if not is_leaving(datacenter, row)
        ]

    names = {context.datacenter}
    if not context.is_branch:
        names.update(row.datacenter for row in context.store.federation.all().value)
        names -= context.membership.roles.branches
    return dict(zip(names, await run_concurrently("catalogs", map(read, names)), strict=True))


async def apply(
    context: ServerContext,
    machine: ListedMachine,
    settings: ServiceSettings,
    catalogs: Catalogs,
) -> None:
    """Writes the entries, before the machine gets its token. Raises `SettingsRefusedError`."""
    if settings.choice not in ("", SHARED, SEPARATE) or settings.protocol not in ("", *PROTOCOLS):
        raise SettingsRefusedError("The primary does not know these options: upgrade its servers")
    tokens = failover.service_tokens(context).get(settings.name, ())
    if context.is_branch:  # It may have rows of others from before its confinement.
        tokens = [row for row in tokens if row.datacenter == context.datacenter]
    holders = {row.datacenter for row in tokens}
    instances = [row for rows in catalogs.values() for row in rows or ()]
    unread = {datacenter for datacenter, rows in catalogs.items() if rows is None}
    unread -= context.membership.roles.often_offline - {machine.datacenter}
    by_hand = {row.datacenter for row in instances} - holders
    own = MeshInstance(machine.datacenter, machine.node, settings.id)
    others = {f"{row.datacenter}/{row.node}" for row in tokens if not row.is_of(machine)}
    others |= {f"{row.datacenter}/{row.node}" for row in instances if row != own}
    chosen = None
    if context.is_branch:
        _check_branch_choice(context, settings)
    else:
        chosen = _failover_entry(
            context, settings=settings, here=machine.datacenter, holders=holders, by_hand=by_hand
        )
    defaults = _defaults(context, settings, others, unread)
    entries: Iterable[kinds.ConfigEntry | None] = defaults, chosen
    requests = [failover.upsert(context, entry) for entry in entries if entry]
    for request in filter(None, requests):
        if await commit_entry(context, request) is False:
            raise SettingsRefusedError(f"An entry of {settings.name} has just changed: try again")


def _check_branch_choice(context: ServerContext, settings: ServiceSettings) -> None:
    if settings.choice:
        raise SettingsRefusedError(
            f"{context.datacenter} is a branch, whose services are separate unless the centre shares them:"
            f" leave -{settings.choice} out. To share this one, run `proconsul machines grant -branch"
            f" {context.datacenter} {settings.name}` in {context.config.identity.primary_datacenter}"
        )


def _failover_entry(
    context: ServerContext,
    settings: ServiceSettings,
    here: str,
    holders: Set[str],
    by_hand: Set[str],
) -> ServiceFailoverConfigEntry | None:
    name = settings.name
    entry = failover.stored_entry(context, name)
    choices = Choices.of(entry)
    operators = None if choices else entry or failover.stored_entry(context, kinds.WILDCARD)
    if operators:
        is_apart = operators.mode != NEAREST or here in (operators.separate or ())
        if not (settings.choice or is_apart or here in (operators.datacenters or ())):
            _refuse_namesake(name, here, holders, by_hand)
        fits = {"": True, SEPARATE: is_apart, SHARED: not is_apart and operators.includes(here)}
        if fits[settings.choice]:
            return None
        if entry or settings.choice == SHARED:
            raise SettingsRefusedError(
                f"-{settings.choice} contradicts the service-failover entry {operators.name!r}, which"
                " an operator has written: change its Mode, Datacenters or Separate, or delete it"
            )
        shared = frozenset(operators.datacenters or ()) or None
        choices = Choices(shared, frozenset(operators.separate or ()))
    elif not (choices and holders):
        choices = failover.first_choices(context, holders or {here})
        if not (settings.choice or holders):
            _refuse_namesake(name, here, holders, by_hand)
    if settings.choice:
        choices = _choose(
            context,
            choices=choices,
            choice=settings.choice,
            here=here,
            holders=holders,
            by_hand=by_hand,
        )
    elif here not in choices.separate:
        # It may still be listed as shared because of a service that it has removed.
        _refuse_namesake(name, here, holders, by_hand)
    return choices.entry(name, {*holders, here})


def _choose(
    context: ServerContext,
    choices: Choices,
    choice: str,
    here: str,
    holders: Set[str],
    by_hand: Set[str],
) -> Choices:
    if problem := failover.older_server(context):
        if choice == SHARED and (choices == Choices(None) or here in (choices.shared or ())):
            return choices
        raise SettingsRefusedError(problem.reason)
    return choices.sharing(here, holders, by_hand) if choice == SHARED else choices.separating(here)


def _refuse_namesake(name: str, here: str, holders: Set[str], by_hand: Set[str]) -> None:
    """A datacenter that has already added the name may repair it and add instances."""
    if here not in holders and (others := {*holders, *by_hand} - {here}):
        raise SettingsRefusedError(
            f"There is already a service {name} in {listing(others)}. Repeat the command with one of:\n"
            "  -shared    It is the same service, and calls fail over between the datacenters\n"
            f"  -separate  It is another one, such as a second database. No call fails over from or to {here}"
        )


def _defaults(
    context: ServerContext, settings: ServiceSettings, other_machines: Set[str], unread: Set[str]
) -> kinds.ServiceConfigEntry | None:
    """Returns the entry for `-protocol`, or None if none is needed. Raises `SettingsRefusedError`.

    A protocol that is in force only by default is stored, too, so that a later `proxy-defaults` does not
    change it. That affects no call now, so other instances are no obstacle.
    """
    name = settings.name
    entries = ChainEntries.of(context.store.config_entries.find)
    stored = entries.service(name)
    chosen = stored.protocol if stored else ""
    present = chosen or protocol_of(None, entries.proxy)
    if settings.protocol in ("", chosen):
        return None
    if stored is None and settings.protocol == present:
        return _protocol_entry(context, name, present)
    if stored and not _is_unedited(context, stored):
        author = "the centre" if context.is_branch else "an operator"
        reason = f"{author} has written its service-defaults"
    elif other_machines:
        reason = f"a change would also affect the instances on {listing(other_machines)}"
    elif unread:
        reason = f"the primary cannot check for other instances in {listing(unread)}"
    else:
        return _protocol_entry(context, name, settings.protocol)
    origin = "" if chosen else " by default"
    raise SettingsRefusedError(
        f"The protocol of {name} is {present}{origin}, and {reason}. Leave -protocol out, or set Protocol ="
        f' "{settings.protocol}" in the service-defaults of {name} with `proconsul config write`'
    )


def _protocol_entry(context: ServerContext, name: str, protocol: str) -> kinds.ServiceConfigEntry:
    meta = branch_mark(context.datacenter) if context.is_branch else MANAGED_BY
    return kinds.ServiceConfigEntry(kinds.SERVICE_DEFAULTS, name, protocol, meta=meta)


def _is_unedited(context: ServerContext, stored: kinds.ServiceConfigEntry) -> bool:
    generated = _protocol_entry(context, stored.name, stored.protocol)
    return replace(stored, create_index=0, modify_index=0) == generated


async def delete_unused_protocol(
    context: ServerContext, machine: ListedMachine, name: str, lock: asyncio.Lock
) -> None:
    """Deletes the entry of `-protocol` if the machine has removed the name's last instance anywhere."""
    if not (entry := _unused_protocol(context, name)):
        return
    catalogs = await find_instances(context, name, leaving=machine)
    if any(instances != [] for instances in catalogs.values()):  # None is an unread catalog
        return
    request = ConfigEntryRequest(kinds.DELETE, context.datacenter, entry)
    async with lock:
        await context.settled(MessageType.CONFIG_ENTRY, request)
        if _unused_protocol(context, name) == entry:
            with suppress(StateError):  # Another service's entry or an ingress gateway needs it.
                await commit_entry(context, request)


def _unused_protocol(context: ServerContext, name: str) -> kinds.ServiceConfigEntry | None:
    """Returns the entry of `-protocol`, unless a machine or another entry of the service may need it."""
    find = context.store.config_entries.find
    entries = ChainEntries.of(find)
    stored = entries.service(name)
    if not (stored and _is_unedited(context, stored)) or name in failover.service_tokens(context):
        return None
    for intentions in (find(kinds.SERVICE_INTENTIONS, key) for key in (name, kinds.WILDCARD)):
        if isinstance(intentions, kinds.ServiceIntentionsConfigEntry) and (
            intentions.jwt or intentions.has_permissions
        ):
            return None
    has_routing = entries.router(name) or entries.splitter(name) or entries.resolver(name)
    return None if has_routing else stored
