"""Finds the servers that keep a copy of the ledger of alerts, because they may lead next."""

import asyncio
from functools import partial

from proconsul.diagnostics.alerts.ledger import LedgerHolders
from proconsul.diagnostics.sites.parts import SiteParts
from proconsul.domain.base import decode, encode
from proconsul.domain.diagnosis.alert_ledger import AlertLedger
from proconsul.rpc import methods
from proconsul.rpc.dialer import Destination
from proconsul.rpc.errors import complete_by

CALL_TIMEOUT_S = 3.0


def holders_of(parts: SiteParts) -> LedgerHolders:
    """Returns the other servers of this datacenter, and those of the primary before the last promotion."""
    context = parts.context
    roles = context.membership.roles
    former = {roles.latest.previous} - {"", *roles.branches, *parts.recorder.silent()}
    own = context.datacenter, context.config.identity.node_name

    async def call(server: Destination, ledger: AlertLedger) -> AlertLedger:
        deadline = asyncio.get_running_loop().time() + CALL_TIMEOUT_S
        response = parts.routes.send(server, methods.STATUS_ALERTS.name, encode(ledger), deadline)
        return decode(await complete_by(deadline, response), AlertLedger)

    return {
        f"{site}/{server.node}/{server.id}": partial(call, server.destination)
        for site in sorted({context.datacenter, *former})
        for server in parts.network.router.servers(site)
        if (site, server.node) != own and server.has(methods.STATUS_ALERTS.capability)
    }
