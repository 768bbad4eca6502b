"""Keeps the certificate of one `acme-certificate` valid, on the primary's leader.

An order may take 5 minutes, and up to 16 run concurrently for each CA. Every 6 hours, the leader asks whether
the CA wants an earlier renewal (RFC 9773). A renewal names the certificate that it replaces, which exempts it
from the limits of Let's Encrypt. An order that a change of the leader abandons counts as failed.

An order and its backoff are recorded before the order begins. Writing the entry again ends the backoff, but
not a pause that the CA demands. If the leader fails between the CA's response and its write, another
certificate is ordered after the backoff.
"""

import asyncio
import logging
from collections.abc import Callable
from copy import replace

from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.acme_certificate import (
    AcmeCertificateConfigEntry,
    AcmeIssuance,
)
from proconsul.domain.mesh.config_entries.certificates import InlineCertificateConfigEntry
from proconsul.domain.mesh.config_entries.entry import (
    UPSERT_CAS,
    UPSERT_WITH_STATUS_CAS,
    ConfigEntry,
)
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.edge.issued import ACCOUNT_KEY, is_issued, issued_entry
from proconsul.mesh.config_entries.intentions import commit_entry
from proconsul.mesh.edge.acme import schedule
from proconsul.mesh.edge.acme.chains import checked_chain, read_leaf
from proconsul.mesh.edge.acme.schedule import OrderError
from proconsul.pki.agent_ca import new_key
from proconsul.pki.certificates import CertificateError
from proconsul.rpc.blocking import next_change
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext
lazy from proconsul.mesh.edge.acme.client import AcmeClient

log = logging.getLogger("proconsul.acme")

PROPAGATION_S = 3.0
"""The time that new hostnames or a new account get to reach the gateways of all datacenters."""
RECHECK_S = 60.0
"""The longest sleep, because timers do not follow a jump of the wall clock."""
SUGGESTION_S = 6 * 3600.0
"""How often the CA is asked whether to renew early, as it suggests before a revocation."""


def settings_of(entry: AcmeCertificateConfigEntry) -> AcmeCertificateConfigEntry:
    """Returns the part of an entry on which its orders depend."""
    return replace(entry, issuance=None, meta=None, modify_index=0)


class Renewer:
    """Serves one version of an entry's settings, and writes nothing once they have changed."""

    def __init__(
        self,
        context: ServerContext,
        entry: AcmeCertificateConfigEntry,
        client: AcmeClient,
        slots: asyncio.Semaphore,
    ) -> None:
        """`slots` limits the concurrent conversations with the entry's CA."""
        self._context = context
        self._settings = settings_of(entry)
        self._name = entry.name
        self._client = client
        self._slots = slots

    async def run(self) -> None:
        """Runs until it is cancelled. Raises Raft's errors, and `DomainError` during a promotion."""
        clock = asyncio.get_running_loop().time
        entries = self._context.store.config_entries
        suggestion_at = clock() + SUGGESTION_S
        while True:
            # All kinds share the watch of a name.
            watch = entries.read(lambda find: find(self._settings.kind, self._name)).watch
            entry = self._entry()
            issuance = self._observe(entry) if entry else AcmeIssuance()
            wait_s = schedule.due_in_s(issuance, self._now())
            if entry and issuance != entry.issuance:
                await self._record(lambda observed: observed)
            elif wait_s == 0:
                await self._attempt(
                    schedule.backoff_s(issuance.attempts, self._stored_certificate())
                )
            elif clock() >= suggestion_at:
                suggestion_at = clock() + SUGGESTION_S
                await self._follow_suggestion()
            else:
                await next_change([watch], min(wait_s, RECHECK_S))

    async def _attempt(self, pause_s: float) -> None:
        await asyncio.sleep(PROPAGATION_S)
        async with self._slots:
            if not await self._record(lambda state: schedule.begin(state, pause_s, self._now())):
                return
            try:
                issued = await self._order()
            except OrderError as error:
                await self._record_failure(error, pause_s)
                return
            except CertificateError as error:
                discarded = OrderError(
                    f"the CA's certificate was discarded, because {error}. Write the entry again to retry"
                )
                await self._record_failure(
                    discarded, schedule.duplicate_pause_s(self._stored_certificate())
                )
                return
        if await self._commit(UPSERT_CAS, lambda _: self._replacement(issued)):
            log.info("a certificate was issued: name=%r", self._name)
            self._context.metrics.incr("consul.acme.order.issued")

    async def _order(self) -> InlineCertificateConfigEntry:
        """Raises `OrderError`, or `CertificateError` if the CA has issued an unusable certificate."""
        key_pem = new_key()
        stored = self._stored_certificate()
        is_renewal = stored and (stored.meta or {}).get(ACCOUNT_KEY) == self._settings.account_id
        response = await self._client.order(
            key_pem, stored.certificate if stored and is_renewal else ""
        )
        chain = await compute(checked_chain, response, self._settings, key_pem, self._now())
        await asyncio.sleep(max(0.0, read_leaf(chain).validity.begins_s - self._now()))
        return issued_entry(self._settings, chain, key_pem)

    async def _record_failure(self, error: OrderError, pause_s: float) -> None:
        log.warning("an order has failed: name=%r error=%r", self._name, str(error))
        self._context.metrics.incr("consul.acme.order.failed")
        await self._record(lambda state: schedule.fail(state, error, pause_s, self._now()))

    async def _follow_suggestion(self) -> None:
        entry = self._entry()
        stored = self._stored_certificate()
        if not (entry and stored and self._observe(entry).renew_at):
            return
        try:
            async with self._slots:
                time = await self._client.suggested_renewal(stored.certificate)
        except OrderError as error:
            log.info("the CA gave no renewal information: name=%r error=%r", self._name, str(error))
            return
        if time is not None and time < self._now() + SUGGESTION_S:
            await self._record(lambda state: schedule.advance(state, max(time, self._now())))

    def _replacement(self, issued: InlineCertificateConfigEntry) -> ConfigEntry | None:
        stored = self._stored_certificate()
        if stored and not is_issued(stored):
            return None
        return replace(issued, modify_index=stored.modify_index if stored else 0)

    async def _record(self, change: Callable[[AcmeIssuance], AcmeIssuance]) -> bool:
        return await self._commit(
            UPSERT_WITH_STATUS_CAS,
            lambda entry: replace(entry, issuance=change(self._observe(entry))),
        )

    async def _commit(
        self, op: str, build: Callable[[AcmeCertificateConfigEntry], ConfigEntry | None]
    ) -> bool:
        """Writes `build(entry)` by check-and-set. Returns False if another write has prevented that."""
        context = self._context
        request = ConfigEntryRequest(op, context.datacenter, self._settings)
        async with context.shared_writes.admit():
            await context.settled(MessageType.CONFIG_ENTRY, request)
            entry = self._entry()
            if entry is None or (written := build(entry)) is None:
                return False
            return bool(await commit_entry(context, replace(request, entry=written)))

    def _entry(self) -> AcmeCertificateConfigEntry | None:
        """Returns the stored entry, or None if this renewer is no longer responsible for it."""
        context = self._context
        entry = context.store.config_entries.of_type(AcmeCertificateConfigEntry, self._name).value
        is_same = entry and settings_of(entry) == self._settings
        return entry if is_same and context.config.identity.is_primary else None

    def _stored_certificate(self) -> InlineCertificateConfigEntry | None:
        entries = self._context.store.config_entries
        return entries.of_type(InlineCertificateConfigEntry, self._name).value

    def _observe(self, entry: AcmeCertificateConfigEntry) -> AcmeIssuance:
        return schedule.observe(
            entry, self._stored_certificate(), self._client.thumbprint, self._now()
        )

    def _now(self) -> float:
        return self._context.unix_ns() / 1e9
