"""Reports in the log and in metrics when the certificates of an agent and of the mesh's CA end.

The log names the certificate in use whenever it changes, which proves a renewal, and warns before one ends.
Metrics have the names of Consul 1.11 and later. The module looks at the certificates in use and not at the
files, because a renewed file has no effect before a reload.
"""

import asyncio
import logging
import time
from collections.abc import Callable
from copy import replace
from datetime import UTC, datetime, timedelta

from msgspec import Struct

from proconsul.cluster.identity import Identity
from proconsul.domain.diagnosis import held_certificates as held
from proconsul.domain.diagnosis.causes.certificates import BRANCH_ROOT_EXPIRES, EXPIRES
from proconsul.domain.diagnosis.causes.routes import BRANCH_ROOT_EXPIRED
from proconsul.domain.diagnosis.findings import Component, FaultPlace, FindingRow, Severity
from proconsul.domain.diagnosis.held_certificates import CertificateRow
from proconsul.domain.federation.remedies import Remedy, remedy_text
from proconsul.net.tls_config import TlsContexts
from proconsul.runtime.polling import next_poll
from proconsul.settings.telemetry import CertificateTelemetry
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError
from proconsul.util.validity import WARN_BEFORE
lazy from proconsul.pki.certificates import load_certificate
lazy from proconsul.state.connect import ConnectQueries

log = logging.getLogger("proconsul.agent.certificates")

LOOK_S = 10.0
WARN_AT_SHARE = 0.4
"""Certificates that live for less than 70 days are warned of when this share of their life is left."""
WARN_AGAIN_S = 24 * 3600.0

_DEFAULTS = CertificateTelemetry()

AGENT_METRIC = "consul.agent.tls.cert.expiry"


class Use(Struct, frozen=True):
    """A purpose of a certificate. `pem` returns the one in use, or "" if there is none."""

    name: str
    metric: str
    kind: str
    """One of `held_certificates.KINDS`."""
    pem: Callable[[], str]
    is_from_servers: Callable[[], bool] = lambda: False
    """Returns True while the servers issue the certificate, as with `auto_encrypt`."""
    branch: Callable[[], str] = str
    """Returns the name of this datacenter while the certificate is a branch's own root, or else ""."""


class Certificate(Struct, frozen=True):
    """The facts about a certificate in use."""

    pem: str
    subject: str
    not_before: datetime
    not_after: datetime
    issuer: str = ""

    def ends_soon(self, now: datetime) -> bool:
        """Whether it is time to renew it. Also True if it has expired."""
        life = self.not_after - self.not_before
        return self.not_after - now < min(WARN_BEFORE, life * WARN_AT_SHARE)


def agent_certificate(tls: TlsContexts | None) -> list[Use]:
    """The certificate that this agent shows to other agents; empty without TLS."""
    if tls is None:
        return []
    return [
        Use(
            "agent TLS",
            AGENT_METRIC,
            held.SERVER,
            pem=lambda: tls.certificate_pem,
            is_from_servers=lambda: bool(tls.auto.cert_pem),
        )
    ]


def mesh_certificates(
    identity: Identity, connect: ConnectQueries, is_branch: Callable[[], bool]
) -> list[Use]:
    """The certificates of the mesh's CA, which servers know."""

    def branch() -> str:
        return identity.datacenter if is_branch() else ""

    def root() -> str:
        active = connect.active_root().value
        return active.root_cert if active is not None else ""

    def signing() -> str:
        """A branch, or a primary without Vault, signs with its root. Others use the last intermediate."""
        active = connect.active_root().value
        own = active.intermediate_certs if active is not None else None
        in_vault = any(state.in_vault for state in connect.signing_states())
        has_own_root = identity.is_primary or is_branch()
        return own[-1] if own and (in_vault or not has_own_root) else root()

    return [
        Use(
            "mesh root CA", "consul.mesh.active-root-ca.expiry", held.MESH_ROOT, root, branch=branch
        ),
        Use(
            "mesh signing CA",
            "consul.mesh.active-signing-ca.expiry",
            held.MESH_INTERMEDIATE,
            signing,
            branch=branch,
        ),
    ]


class CertificateWatch:
    """Looks at the certificates in `uses`, regularly (`run`) or immediately (`look`). `uses` may grow."""

    def __init__(
        self,
        metrics: Metrics,
        clock: Callable[[], float] = time.time,
        settings: CertificateTelemetry = _DEFAULTS,
    ) -> None:
        """`clock` gives seconds since the Unix epoch."""
        self._metrics = metrics
        self._clock = clock
        self._settings = settings
        self.uses: list[Use] = []
        self._known: dict[str, Certificate] = {}
        self._warned: dict[str, tuple[int, float]] = {}
        """By use: the level and the time of the last line about its end."""
        self._looking = asyncio.Lock()

    async def run(self) -> None:
        """Looks every `LOOK_S` seconds until cancelled."""
        while True:
            await self.look()
            await next_poll(LOOK_S)

    async def look(self) -> None:
        """Say what changed since the last look, warn of what ends soon, and measure."""
        async with self._looking:
            await self._look(self._clock())

    async def _look(self, now: float) -> None:
        left_s: dict[str, float] = {}
        for use in list(self.uses):
            certificate = await self._certificate(use)
            if certificate is None or not self._settings.enabled:
                continue
            left = certificate.not_after.timestamp() - now
            left_s[use.metric] = min(left, left_s.get(use.metric, left))
            if level := self._level(use, certificate, _utc(now)):
                self._warn(level, use, certificate, now)
        for metric, seconds in left_s.items():
            self._metrics.gauge(metric, seconds)

    async def _certificate(self, use: Use) -> Certificate | None:
        pem = use.pem()
        known = self._known.get(use.name)
        if known is not None and known.pem == pem:
            return known
        self._known.pop(use.name, None)
        self._warned.pop(use.name, None)
        if not pem:
            return None
        try:
            # On a thread, since the first certificate loads the X.509 library
            found = self._known[use.name] = await asyncio.to_thread(_read, pem)
        except ProconsulError as error:
            log.warning("certificate cannot be read: use=%s error=%s", use.name, error)
            return None
        log.info(
            "certificate in use: use=%s subject=%s valid_until=%s",
            use.name, found.subject, _text(found.not_after),
        )  # fmt: skip
        return found

    def _level(self, use: Use, certificate: Certificate, now: datetime) -> int:
        """Returns the level at which the log announces the certificate's end, or 0 if it is too early."""
        is_excluded = self._settings.exclude_auto_renewable and _renews_itself(use, certificate)
        limits = _DEFAULTS if is_excluded else self._settings
        days = (certificate.not_after - now) / timedelta(days=1)
        if days <= limits.critical_threshold_days:
            return logging.ERROR
        warning_days = limits.warning_threshold_days
        if days <= warning_days or (not warning_days and certificate.ends_soon(now)):
            return logging.WARNING
        return logging.INFO if days <= limits.info_threshold_days else 0

    def _warn(self, level: int, use: Use, certificate: Certificate, now: float) -> None:
        last_level, last_time = self._warned.get(use.name, (0, 0.0))
        if level <= last_level and now - last_time < WARN_AGAIN_S:
            return
        self._warned[use.name] = level, now
        has_ended = certificate.not_after <= _utc(now)
        log.log(
            level,
            "certificate %s: use=%s subject=%s valid_until=%s; %s",
            "has expired" if has_ended else "ends soon",
            use.name, certificate.subject, _text(certificate.not_after),
            remedy_text(_remedy(use, certificate)),
        )  # fmt: skip

    def report(self) -> tuple[CertificateRow, ...]:
        """Returns one row for each use. A root that also signs has its problem only in the first row."""
        now = _utc(self._clock())
        used = [(use, self._known[use.name]) for use in self.uses if self._known.get(use.name)]
        first_uses = {(each.subject, each.not_after): use for use, each in reversed(used)}
        return tuple(
            CertificateRow(
                use=use.name,
                subject=certificate.subject,
                valid_until=_text(certificate.not_after),
                ends_soon=certificate.ends_soon(now),
                problem=_problem(use, certificate, now)
                if certificate.ends_soon(now)
                and first_uses[certificate.subject, certificate.not_after] is use
                else None,
            )
            for use, certificate in used
        )


def _problem(use: Use, certificate: Certificate, now: datetime) -> FindingRow:
    end = certificate.not_after
    cause = held.branch_root_cause(has_expired=end <= now) if use.branch() else EXPIRES
    finding = cause.found(
        f"the certificate of {use.name} ({certificate.subject}) ends at {_text(end)}",
        remedy=_remedy(use, certificate),
        severity=Severity.CRITICAL if end <= now else None,
    )
    if cause is BRANCH_ROOT_EXPIRED:
        finding = replace(finding, fault=FaultPlace(Component.CERTIFICATE, use.branch()))
    return FindingRow.of(finding)


def _kind(use: Use, certificate: Certificate) -> str:
    kind = held.AUTO_ENCRYPT if use.is_from_servers() else use.kind
    if kind == held.MESH_INTERMEDIATE and certificate.issuer == certificate.subject:
        return held.MESH_ROOT  # The primary signs with its root.
    return kind


def _renews_itself(use: Use, certificate: Certificate) -> bool:
    kind = _kind(use, certificate)
    is_managed = kind != held.AGENT_CA and held.MANAGED_CA_NAME in certificate.issuer
    return is_managed or kind in (held.AUTO_ENCRYPT, held.MESH_INTERMEDIATE)


def _remedy(use: Use, certificate: Certificate) -> Remedy:
    if branch := use.branch():
        return BRANCH_ROOT_EXPIRES.remedy_for(datacenter=branch)
    return held.expiry_cause(_kind(use, certificate), certificate.issuer).remedy_for()


def _utc(seconds: float) -> datetime:
    return datetime.fromtimestamp(seconds, UTC)


def _text(moment: datetime) -> str:
    return moment.strftime("%Y-%m-%dT%H:%M:%SZ")


def _read(pem: str) -> Certificate:
    found = load_certificate(pem)
    subject = found.subject.rfc4514_string() or f"serial {found.serial_number:x}"
    return Certificate(
        pem,
        subject,
        found.not_valid_before_utc,
        found.not_valid_after_utc,
        issuer=found.issuer.rfc4514_string(),
    )
