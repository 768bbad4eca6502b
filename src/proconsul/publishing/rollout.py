"""Applies the stages of a plan, and waits until visitors get the site."""

import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial

from cryptography.hazmat.primitives.serialization import Encoding

from proconsul.client import ApiError, Client
from proconsul.domain.enrolment.machines import EDGE_SERVICE
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.acme_certificate import (
    AcmeCertificateConfigEntry,
    AcmeIssuance,
)
from proconsul.pki.certificates import load_certificate
from proconsul.publishing import certificates, listeners
from proconsul.publishing.changes import IntentionChange, PlannedWrite, StoredEntries
from proconsul.publishing.placement import LOOKUP_S, Placement
from proconsul.publishing.planner import PublishPlan, plan_succession
from proconsul.publishing.probe import listens, probe, sample_host
from proconsul.publishing.routes import SiteRoute
from proconsul.util.address import host_port
from proconsul.util.clock import parse_rfc3339
from proconsul.util.command_errors import CommandError, os_reason
from proconsul.util.refusal import Refusal

POLL_S = 1.0
STAGE_S = 20.0
"""A stage waits this long at most for the one before it. The final check reports what has not arrived."""


def apply_all(
    writes: Iterable[PlannedWrite], primary: Client, report: Callable[[str], None]
) -> None:
    """Applies the writes in order. Raises `CommandError`."""
    for write in writes:
        report(f"==> {write.describe()}")
        write.apply(primary)


class Rollout:
    """One run of `services publish`. `diagnose` takes a URL, and returns what `mesh why` finds wrong.

    `close_streams` is called as soon as the routes are written.
    """

    def __init__(
        self,
        primary: Client,
        plan: PublishPlan,
        placement: Placement,
        *,
        wait_s: float,
        diagnose: Callable[[str], Refusal | None],
        close_streams: Callable[[], None],
        report: Callable[[str], None],
    ) -> None:
        self._primary = primary
        self._reader = primary.using(timeout_s=LOOKUP_S)
        self._plan = plan
        self._placement = placement
        self._wait_s = wait_s
        self._deadline = time.monotonic() + wait_s
        self._diagnose = diagnose
        self._close_streams = close_streams
        self._report = report
        self._retried: set[str] = set()
        """The certificates whose first failure was reported."""
        self._witnesses: list[str] = []
        """The edges that have served the route in its latest check."""

    def run(self) -> None:
        """Raises `CommandError` if a write fails, or if the site does not work in time."""
        plan = self._plan
        self._apply(plan.backend)
        if plan.backend:
            self._settle(self._has_intentions)
        self._apply(plan.gateway)
        self._close_streams()
        if plan.orders:
            self._settle(self._takes_challenges)  # CAs limit the number of failed validations.
            self._apply(plan.orders)
        pending = [row.entry.name for row in plan.certificates if not row.is_issued]
        for name in pending if self._wait_s else ():
            self._report(f"==> Waiting for the certificate of {name}")
            self._require(partial(self._check_order, name))
        if self._wait_s or not pending:
            self._apply(plan_succession(plan, StoredEntries(self._primary)))
        for route in plan.routes if self._wait_s else ():
            self._require(partial(self._check_route, route))
            if self._witnesses:
                self._report(f"==> {route.url} works at {', '.join(self._witnesses)}")
            else:
                self._report(
                    f"==> Not verified: this machine reaches no edge. `proconsul mesh why {route.url}`"
                    " finds no fault"
                )

    def _apply(self, writes: Iterable[PlannedWrite]) -> None:
        apply_all(writes, self._primary, self._report)

    def _settle(self, has_arrived: Callable[[], bool]) -> None:
        """Waits for a condition, and then for one more interval, in which the proxies follow."""
        deadline = min(self._deadline, time.monotonic() + STAGE_S)
        is_done = False
        while not is_done and time.monotonic() < deadline:
            with suppress(ApiError):
                is_done = has_arrived()
            time.sleep(POLL_S)

    def _require(self, check: Callable[[], Refusal | None]) -> None:
        while True:
            try:
                problem = check()
            except ApiError as error:
                problem = Refusal(str(error))
            if problem is None:
                return
            if time.monotonic() >= self._deadline:
                raise _not_working(problem)
            time.sleep(POLL_S)

    def _has_intentions(self) -> bool:
        return all(
            write.has_arrived(self._reader, home)
            for write in self._plan.backend
            if isinstance(write, IntentionChange)
            for home in self._placement.homes
        )

    def _takes_challenges(self) -> bool:
        gateway = listeners.edge_gateway(StoredEntries(self._primary))
        port = listeners.listener_of(gateway, listeners.HTTP).port
        return all(
            listens((edge.address, port))
            if edge.is_reachable
            else self._reader.config.get(kinds.API_GATEWAY, EDGE_SERVICE, dc=edge.datacenter)
            for edge in self._placement.edges
        )

    def _check_order(self, name: str) -> Refusal | None:
        """Raises `CommandError` if the order has failed, and is not repeated before the deadline."""
        entry = StoredEntries(self._primary).get(AcmeCertificateConfigEntry, name)
        if entry is None:
            raise CommandError(f"The acme-certificate {name} was deleted meanwhile")
        progress = entry.issuance or AcmeIssuance()
        if progress.renew_at:
            return None
        reason = progress.last_error or "the order is still in progress"
        problem = Refusal(f"{entry.directory} has issued no certificate for {name}: {reason}")
        if progress.last_error and progress.next_attempt:
            pause_s = parse_rfc3339(progress.next_attempt) - time.time()
            if time.monotonic() + pause_s > self._deadline:
                raise _not_working(problem)
            if name not in self._retried:
                self._retried.add(name)
                self._report(f"==> An attempt has failed, and another follows: {reason}")
        return problem

    def _check_route(self, route: SiteRoute) -> Refusal | None:
        """Asks each edge of this datacenter, or else the host's public address."""
        stored = StoredEntries(self._primary)
        port = listeners.listener_of(listeners.edge_gateway(stored), listeners.HTTPS).port
        host = sample_host(route)
        if problem := self._diagnose(f"https://{host}:{port}{route.path}"):
            return problem
        leaves = _leaves(route.host, stored)
        local = {edge.node: edge.address for edge in self._placement.edges if edge.is_reachable}
        self._witnesses = []
        for name, address in (local or {host: host}).items():
            place = f"{name} ({host_port((address, port))})" if local else "its public address"
            try:
                problem = probe((address, port), route, leaves)
            except OSError as error:
                if not local:
                    return None
                problem = Refusal(
                    f"accepts no connection: {os_reason(error)}. Check its firewall, and look for another"
                    f" program with `ss -ltnp sport {port}`"
                )
            if problem:
                remedy = (
                    "See `journalctl -u proconsul-edge` there" if local else "Check its DNS record"
                )
                return Refusal(f"for {route.url}, {place} {problem}. {remedy}")
            self._witnesses.append(place)
        return None


def _leaves(host: str, stored: StoredEntries) -> list[bytes]:
    """Returns the certificates that the edge may show for a host, in DER."""
    names = (row.entry.name for row in certificates.at_edge(stored) if row.covers(host))
    entries = (stored.get(kinds.InlineCertificateConfigEntry, name) for name in names)
    return [load_certificate(row.certificate).public_bytes(Encoding.DER) for row in entries if row]


def _not_working(problem: Refusal) -> CommandError:
    return CommandError(
        f"The site is published, but does not work yet: {problem}\n"
        "Repeat this command to try again, or undo it with `proconsul services unpublish`"
    )
