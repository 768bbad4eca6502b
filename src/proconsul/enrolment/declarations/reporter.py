"""Gives an agent's declarations to its leader, after its start and each reload. It never polls."""

import asyncio
import logging
import random
import time
from collections.abc import Callable, Sequence
from copy import replace
from pathlib import Path

from proconsul.cluster.identity import Identity
from proconsul.domain.catalog.definitions import ServiceDefinition
from proconsul.domain.enrolment.declarations import Declarations, DeclareRequest, ServiceDeclaration
from proconsul.domain.enrolment.grants import branch_mark
from proconsul.domain.errors import DomainError
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.service_failover import (
    SERVICE_FAILOVER,
    ServiceFailoverConfigEntry,
)
from proconsul.domain.mesh.requests import ConfigEntryQuery
from proconsul.enrolment.declarations import missing_file
from proconsul.enrolment.declarations.from_definitions import declare_all, within_limits
from proconsul.net.tls_config import TlsContexts
from proconsul.pki.agent_listings import sign_own_row
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.runtime.backoff import Backoff
from proconsul.util.errors import ProconsulError
from proconsul.util.throttle import LogDeduplicator

log = logging.getLogger("proconsul.agent")

RETRY_S_MIN = 0.5
RETRY_S_MAX = 30.0
QUIET_FAILURES = 6
"""An agent usually starts before its datacenter has a leader."""
REPORT_S = 30.0


class DeclarationReporter:
    """Signs this machine's declarations, and sends them to the leader while `run` is running."""

    def __init__(
        self,
        *,
        identity: Identity,
        tls: TlsContexts,
        call: RpcCaller,
        data_dir: Path,
        definitions: Callable[[], Sequence[ServiceDefinition]],
        token: Callable[[], str],
    ) -> None:
        """`definitions` returns the configured services. `token` may read their config entries."""
        self._identity = identity
        self._tls = tls
        self._call = call
        self._data_dir = data_dir
        self._definitions = definitions
        self._token = token
        self._is_due = asyncio.Event()
        self._version = 0
        """The highest version that the leader is known to have."""

    def trigger(self) -> None:
        """Causes a report. The leader writes nothing if it has the same declarations."""
        self._is_due.set()

    async def run(self) -> None:
        """Reports once, and then after each trigger. It repeats a report until the leader has it."""
        backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX, jitter=0.5, rng=random.SystemRandom())
        logged = LogDeduplicator()
        while True:
            self._is_due.clear()
            try:
                async with asyncio.timeout(REPORT_S):
                    await self._report()
            except (ProconsulError, OSError) as error:
                if backoff.failures >= QUIET_FAILURES and logged.should_log(
                    str(error), time.monotonic()
                ):
                    log.warning(
                        "cannot record this machine's services: %s", str(error) or "timeout"
                    )
                await backoff.wait()
            else:
                backoff.reset()
                await self._is_due.wait()

    async def _report(self) -> None:
        added = declare_all(self._definitions())
        inherited = await asyncio.to_thread(missing_file.read, self._data_dir)
        if inherited is None:
            if not added:
                return
            await asyncio.to_thread(missing_file.write, self._data_dir, ())
        added = [await self._with_entries(service) for service in added]
        present = {service.id for service in added}
        services = within_limits(
            [*added, *(row for row in inherited or () if row.id not in present)]
        )
        row = Declarations(
            datacenter=self._identity.datacenter,
            node=self._identity.node_name.lower(),
            key_id="",
            version=max(time.time_ns() // 10**6, self._version + 1),
            added=tuple(services[: len(added)]),
            missing=tuple(services[len(added) :]),
        )
        request = DeclareRequest(
            datacenter=row.datacenter, row=sign_own_row(self._tls.key_pem, row)
        )
        if later := await self._call(methods.MACHINES_DECLARE, request):
            self._version = later
            raise DomainError("the record has a later version")

    async def _with_entries(self, service: ServiceDeclaration) -> ServiceDeclaration:
        """Adds the options that are in config entries, which may end with this machine."""
        here = self._identity.datacenter
        defaults = await self._entry(kinds.SERVICE_DEFAULTS, service.name)
        if isinstance(defaults, kinds.ServiceConfigEntry) and defaults.meta == branch_mark(here):
            service = replace(service, protocol=defaults.protocol)
        failover = await self._entry(SERVICE_FAILOVER, service.name)
        if isinstance(failover, ServiceFailoverConfigEntry) and here in (failover.separate or ()):
            service = replace(service, separate=True)
        return service

    async def _entry(self, kind: str, name: str) -> kinds.ConfigEntry | None:
        request = ConfigEntryQuery(
            datacenter=self._identity.datacenter, kind=kind, name=name, token=self._token()
        )
        return (await self._call(methods.CONFIG_ENTRY_GET, request)).entry
