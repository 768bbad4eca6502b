"""The routine and the endpoints of alerts. Their code is loaded only if there are receivers."""

import asyncio
from collections.abc import Awaitable, Callable

from proconsul.diagnostics.alerts.ledger import LedgerCopy, LedgerHolders
from proconsul.domain.diagnosis.alert_ledger import AlertLedger
from proconsul.domain.diagnosis.alert_test import AlertTestReport, AlertTestRequest, ReceiverResult
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.workers import load
from proconsul.server.context import ServerContext
from proconsul.server.subsystem import Subsystem
lazy from proconsul.diagnostics.alerts.notifier import Notifier, try_receivers
lazy from proconsul.diagnostics.alerts.problems import Sites

SETTINGS_S = 5.0
"""How often a leader without receivers checks whether a reload has added some."""
_NOTIFIER = "proconsul.diagnostics.alerts.notifier"


def alerts(
    context: ServerContext,
    look: Callable[[], Awaitable[Sites]],
    holders: Callable[[], LedgerHolders],
) -> Subsystem:
    """`look` follows all sites, and returns their present findings."""
    ledger = LedgerCopy(context.config.state_dir, holders)
    running: list[Notifier] = []

    async def notify() -> None:
        while True:
            while not context.config.alerts.is_enabled:  # noqa: ASYNC110 - a reload has no signal
                await asyncio.sleep(SETTINGS_S)
            await load(_NOTIFIER)
            running.append(notifier := Notifier(context, look, ledger))
            try:
                await notifier.run()
            finally:
                running.remove(notifier)

    async def test(_request: AlertTestRequest, call: Call) -> AlertTestReport:
        call.authorizer.require("operator:write")
        results: tuple[ReceiverResult, ...] = ()
        if context.config.alerts.is_enabled:
            await load(_NOTIFIER)
            results = await try_receivers(context)
        identity = context.config.identity
        return AlertTestReport(
            identity.datacenter, identity.node_name, identity.primary_datacenter, results
        )

    async def merge(theirs: AlertLedger, _call: Call) -> AlertLedger:
        """The ledger names services and people, so the caller has to prove that it is a server."""
        context.config.require_proven_callers()
        return await ledger.merge(theirs)

    return Subsystem(
        [
            Endpoint(methods.FEDERATION_TEST_ALERTS, Cost.EVERYBODY, test),
            Endpoint(methods.STATUS_ALERTS, Cost.ROWS, merge, needs_token=False),
        ],
        primary_routines={"alerts": notify},
        findings=lambda: [finding for notifier in running for finding in notifier.findings()],
    )
