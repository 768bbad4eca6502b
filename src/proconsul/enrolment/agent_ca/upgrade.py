"""Brings a federation from before the membership record into it, one machine at a time (ADR 38).

Older builds pin keys in `AGENTS`, name machines in their tokens, and copy `Trust` by RPC. Each datacenter
lists its machines, and says so once none of its servers can sign an unlisted key. When all have, the primary
revokes the unlisted keys. Until then, a valid certificate is enough for a connection, as it was.
"""

from __future__ import annotations

import asyncio
import logging
import uuid
from collections import defaultdict
from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.base import bytes_of
from proconsul.domain.enrolment.agent_ca import (
    AGENT_CA,
    AGENTS,
    AgentName,
    AgentRecord,
    KnownSigner,
)
from proconsul.domain.enrolment.machines import AGENT, CLIENT, GATEWAY, SERVER
from proconsul.domain.enrolment.token_owners import owner_of
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.membership import Membership, Row
from proconsul.domain.federation.membership_rows import (
    UNLISTED_KEYS,
    Datacenter,
    ListedMachine,
    Revocation,
    Revoked,
)
from proconsul.domain.federation.trust_policy import TrustPolicy
from proconsul.domain.options import DCSpecificRequest
from proconsul.domain.system_metadata import ONLY_LISTED_KEYS
from proconsul.pki.agent_proofs import AgentCertificate
from proconsul.rpc import methods
from proconsul.runtime.scheduler import run_steps
from proconsul.server.context import ServerContext
from proconsul.state.store import Store
from proconsul.state.table import TOKENS
from proconsul.util.errors import ProconsulError
from proconsul.util.steps import Steps
from proconsul.wire.gotime import decode_time

log = logging.getLogger("proconsul.agent_ca")

POLL_S = 1.0
CALL_S = 5.0
KEYS_MAX = 256
"""The limit of keys per machine. An agent of an older build needs a new key at each renewal."""


def has_listed(record: Membership, datacenter: str) -> bool:
    """Returns True if a datacenter has finished its part of the upgrade, or never needed one."""
    row = record.datacenter(datacenter)
    return record.is_strict or (row is not None and row.lists_machines)


def imported_rows(record: Membership, store: Store, datacenter: str) -> Steps[list[Row]]:
    """Returns the rows for the CA, the pins and the revocations that an older build left in a state."""
    state = store.metadata.get(AGENT_CA).value
    if state is None or has_listed(record, datacenter):
        return []
    rows: list[Row] = [state.trust]
    tokens = yield from _tokens_by_node(store, datacenter)
    for pin in store.metadata.all(AGENTS).value:
        if pin.name.datacenter == datacenter:
            rows += _rows_of_pin(record, pin, tokens[pin.name.node.lower()])
    return rows


def _rows_of_pin(
    record: Membership, pin: AgentRecord, tokens: Mapping[str, ACLToken]
) -> Iterator[Row]:
    known = {key: record.machine(pin.name.datacenter, pin.name.node, key) for key in pin.key_ids}
    row = next(filter(None, known.values()), None) or _row(record, pin.name, tokens)
    yield from (_with_key(row, key) for key, listed in known.items() if listed is None)
    if pin.key_ids:
        return
    if row.enrolled_s > pin.since_s:  # the tokens are those of a successor
        row = _row(record, pin.name, {})
    yield (row := _with_key(row, f"unknown-{row.enrolment_id}"))
    for kind, subject in ((Revoked.KEY, row.key_id), (Revoked.MACHINE, row.enrolment_id)):
        yield Revocation(kind, subject, pin.since_s, "revoked before the upgrade")


def _tokens_by_node(store: Store, datacenter: str) -> Steps[Mapping[str, Mapping[str, ACLToken]]]:
    """Returns the tokens of each machine by kind. An original counts before its clones."""
    tokens = yield from store.acl.all(TOKENS, lambda token: owner_of(token) is not None)
    found: dict[str, dict[str, ACLToken]] = defaultdict(dict)
    for token in sorted(tokens.value, key=_created_s):
        if (owner := owner_of(token)) and owner.datacenter == datacenter:
            found[owner.node].setdefault(owner.kind, token)
    return found


def _created_s(token: ACLToken) -> int:
    return decode_time(bytes_of(token.raw_create_time)) // 10**9


def _row(record: Membership, name: AgentName, tokens: Mapping[str, ACLToken]) -> ListedMachine:
    """Returns a machine's row without a key. Every server and every snapshot yield the same one."""
    node = name.node.lower()
    incarnation = record.roles.incarnation(name.datacenter)
    roles = (GATEWAY,) * (GATEWAY in tokens) + (SERVER,) * name.is_server or (CLIENT,)
    by_name = uuid.uuid5(uuid.NAMESPACE_URL, f"{name.datacenter}/{incarnation}/{node}")
    machine = ListedMachine(
        datacenter=name.datacenter,
        node=node,
        key_id="",
        enrolment_id=str(by_name),
        roles=roles,
        incarnation=incarnation,
    )
    if (token := tokens.get(AGENT)) is None:
        return machine
    return replace(machine, enrolment_id=token.accessor_id, enrolled_s=_created_s(token))


def _with_key(machine: ListedMachine, key_id: str) -> ListedMachine:
    return replace(machine, key_id=key_id, signer="", signature="")


def is_earlier(context: ServerContext, held: AgentCertificate, signer: KnownSigner | None) -> bool:
    """Applies `proves_earlier_enrolment` to this server's state."""
    membership = context.membership
    pin = context.store.metadata.get(AGENTS, held.name.node.lower()).value
    return proves_earlier_enrolment(membership.current, membership.policy, held, signer, pin=pin)


def proves_earlier_enrolment(
    record: Membership,
    policy: TrustPolicy,
    held: AgentCertificate,
    signer: KnownSigner | None,
    *,
    pin: AgentRecord | None,
) -> bool:
    """Returns True if the certificate of an unlisted key stands for an enrolment by an older build.

    After the upgrade, that needs a primary's signer, which could as well have signed a row. `pin` is what an
    older build has stored under the name.
    """
    datacenter = held.name.datacenter
    node = held.name.node.lower()
    issuers = record.roles.issuers(policy.primary_datacenter)
    if (end := record.revocations.get(UNLISTED_KEYS.id)) is None:
        issuers.add(datacenter)
    elif not 0 < held.issued_s <= end.at_s or record.roles.incarnation(datacenter):
        return False
    if signer is None or signer not in record.valid_signers() or signer.datacenter not in issuers:
        return False
    if record.pruned.has_name((datacenter, record.roles.incarnation(datacenter), node)):
        return False
    namesakes = (
        machine
        for machine in record.machines.values()
        if (machine.datacenter, machine.node) == (datacenter, node)
    )
    revocations = (
        record.revocation(Revoked.MACHINE, machine.enrolment_id) for machine in namesakes
    )
    superseded_s = [row.at_s for row in revocations if row]
    if pin and pin.name.datacenter == datacenter:
        superseded_s.append(pin.since_s)
    return held.issued_s > max(superseded_s, default=0) and datacenter not in record.roles.removed


async def earlier_listing(context: ServerContext, held: AgentCertificate) -> ListedMachine:
    """Returns the row for a certificate that `is_earlier` has accepted."""
    tokens = await run_steps(_tokens_by_node(context.store, context.datacenter))
    return _with_key(
        _row(context.membership.current, held.name, tokens[held.name.node.lower()]), held.key_id
    )


async def list_next_key(context: ServerContext, machine: ListedMachine, key_id: str) -> None:
    """Lists the key to which an agent of an older build changes. Raises `DomainError` beyond the limit."""
    record = context.membership.current
    if record.machine(machine.datacenter, machine.node, key_id) is not None:
        return
    if len(record.members(machine.datacenter, machine.node)) >= KEYS_MAX:
        raise DomainError(f"{machine.node} has changed its key too often; upgrade its agent")
    await context.membership.commit(_with_key(machine, key_id))


async def import_state(context: ServerContext) -> None:
    """Lists what leaders of an older build have written. A new leader does this before it serves."""
    if rows := await run_steps(
        imported_rows(context.membership.refresh(), context.store, context.datacenter)
    ):
        await context.membership.commit(*rows)


async def finish(context: ServerContext) -> None:
    """A leader routine, which is idle once only listed keys count, and older builds can no longer start."""
    membership = context.membership
    metadata = context.store.metadata
    while not (membership.refresh().is_strict and metadata.row(ONLY_LISTED_KEYS).value):
        try:
            if membership.current.is_strict:
                await context.set_metadata(ONLY_LISTED_KEYS, "true")
                continue
            await _announce(context)
            await (_end if context.config.identity.is_primary else _copy_trust)(context)
        except (ProconsulError, TimeoutError) as error:
            log.debug("the upgrade to the membership record has to wait: %s", error)
        await asyncio.sleep(POLL_S)
    await asyncio.Future()


async def _announce(context: ServerContext) -> None:
    record = context.membership.current
    name = context.datacenter
    servers = context.raft_servers()
    if has_listed(record, name) or not servers.has(Capability.MEMBERSHIP):
        return
    if all(record.members(name, server.name.lower()) for server in servers.replicas):
        await context.membership.commit(
            Datacenter(name, record.roles.incarnation(name), lists_machines=True)
        )


async def _copy_trust(context: ServerContext) -> None:
    membership = context.membership
    primary = context.config.identity.primary_datacenter
    if has_listed(membership.current, primary):
        return
    async with asyncio.timeout(CALL_S):
        response = await context.call(methods.AGENT_CA_TRUST, DCSpecificRequest(datacenter=primary))
    if membership.current.trust.merged(response.trust) != membership.current.trust:
        await membership.commit(response.trust)


async def _end(context: ServerContext) -> None:
    record = context.membership.current
    names = {
        context.datacenter,
        *(signer.datacenter for signer in record.trust.signers if not signer.revoked),
        # A datacenter of an older build works for a while before it asks for a signer.
        *(state.datacenter for state in context.store.federation.all().value),
    }
    if all(has_listed(record, name) for name in names - record.roles.removed):
        await context.membership.commit(replace(UNLISTED_KEYS, at_s=context.unix_ns() // 10**9))
        log.warning(
            "from now on only listed machines are admitted; check `proconsul machines list`"
        )
