"""The leader routine that runs a `Renewer` for each `acme-certificate`, and reports their metrics."""

import asyncio
from collections import defaultdict
from functools import partial

from proconsul.domain.base import encode
from proconsul.domain.mesh.config_entries.acme_certificate import (
    AcmeCertificateConfigEntry,
    AcmeIssuance,
)
from proconsul.mesh.edge.acme.accounts import sync_accounts
from proconsul.mesh.edge.acme.renewer import Renewer, settings_of
from proconsul.rpc.blocking import next_change
from proconsul.runtime.backoff import RateLimiter
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.workers import load
from proconsul.server.context import ServerContext
from proconsul.server.subsystem import Subsystem
from proconsul.util.clock import parse_rfc3339
lazy from proconsul.mesh.edge.acme.client import AcmeClient

CONVERSATIONS_MAX = 16
"""The limit for each directory, so that a CA that hangs delays no other. A conversation takes a thread."""
METRICS_S = 10.0
ROUNDS_PER_S = 2.0
"""A write of any config entry starts a round, which scans the keys of all entries."""
ROUNDS_BURST = 20


class _Renewers:
    def __init__(self, context: ServerContext, scope: TaskScope) -> None:
        self._context = context
        self._scope = scope
        self._tasks: dict[bytes, asyncio.Task[None]] = {}
        """By the encoded settings of their entries."""
        self._slots = defaultdict[str, asyncio.Semaphore](
            partial(asyncio.Semaphore, CONVERSATIONS_MAX)
        )

    async def update(self, entries: list[AcmeCertificateConfigEntry]) -> None:
        """Cancels the orders of changed and deleted entries, and starts the missing renewers."""
        wanted = {encode(settings_of(entry)): entry for entry in entries}
        for settings in self._tasks.keys() - wanted.keys():
            self._tasks.pop(settings).cancel()
        for directory in self._slots.keys() - {entry.directory for entry in entries}:
            del self._slots[directory]
        keys = await sync_accounts(self._context, entries)
        for settings, entry in wanted.items():
            if settings not in self._tasks:
                renew = partial(self._renew, entry, keys[entry.account_id])
                self._tasks[settings] = self._scope.supervise("renewer", renew)

    async def _renew(self, entry: AcmeCertificateConfigEntry, account_key_pem: str) -> None:
        await load("proconsul.mesh.edge.acme.client")
        client = AcmeClient(entry, account_key_pem)
        await Renewer(self._context, entry, client, self._slots[entry.directory]).run()


async def _renew_all(context: ServerContext) -> None:
    rounds = RateLimiter(ROUNDS_PER_S, ROUNDS_BURST)
    async with TaskScope("acme") as scope:
        renewers = _Renewers(context, scope)
        try:
            while True:
                await rounds.wait()
                stored = context.store.config_entries
                _, entries, watch = stored.all_of_type(AcmeCertificateConfigEntry)
                await renewers.update(entries)
                _report(context, entries)
                await next_change([watch], METRICS_S if entries else None)
        finally:
            _report(context, [])


def _report(context: ServerContext, entries: list[AcmeCertificateConfigEntry]) -> None:
    metrics = context.metrics
    now = context.unix_ns() / 1e9
    metrics.forget_gauges(("consul.acme",), with_labels=True)
    for entry in entries:
        issuance = entry.issuance or AcmeIssuance()
        labels = (("name", entry.name),)
        is_due = parse_rfc3339(issuance.renew_at) <= now
        metrics.gauge("consul.acme.certificate.due", int(is_due), labels)
        if issuance.not_after:
            left_s = parse_rfc3339(issuance.not_after) - now
            metrics.gauge("consul.acme.certificate.expiry", left_s, labels)


async def _delete_accounts(context: ServerContext) -> None:
    """A former primary needs no keys, and may become a branch."""
    await sync_accounts(context, [])


def acme_certificates(context: ServerContext) -> Subsystem:
    """The routines of ACME. It has no endpoints, because its interface is config entries."""
    return Subsystem(
        [],
        primary_routines={"acme": partial(_renew_all, context)},
        secondary_routines={"acme-accounts": partial(_delete_accounts, context)},
    )
