"""Rotates the root of the agents' CA. The primary's leader drives it through the phases of `Phase`.

The phase is part of `Trust`, which is in the membership record. So a new leader resumes a rotation, and so
does a new primary. An operator starts one, or the leader when the root is due (docs/design/certificates.md).

The primary never skips itself. All datacenters have a new signer before the second phase. Retiring ends all
older connections between agents, because TLS verifies a chain only once.

A skipped datacenter gets a signer, and goes through the phases alone. Servers accept listed keys under
retired roots until it takes part in a rotation or is removed. Of two rotations during a split, the one that
has retired more roots wins, or else the greater key ID. After the restore of an older snapshot, a running
leader keeps its signer, and otherwise another datacenter certifies a new one.

If no datacenter has a key under the newest root, `tls ca rotate` makes a new root over the connections that
still work. Nothing can be enrolled until its second phase, so the status names what to skip.
"""

import asyncio
import logging
from collections.abc import Sequence
from copy import replace

from proconsul.domain.enrolment.agent_ca import (
    NO_SIGNER,
    Awaited,
    Phase,
    Progress,
    Root,
    RotateRequest,
    RotationStatus,
    Trust,
)
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.unrelated_branches import trust_without
from proconsul.domain.options import DCSpecificRequest
from proconsul.enrolment.agent_ca.expiry import life_of
from proconsul.enrolment.agent_ca.following import TrustFollower
from proconsul.enrolment.agent_ca.signing import ca_state, commit_trust, update_state
from proconsul.pki import agent_ca
from proconsul.pki.certificates import utc
from proconsul.pki.pins import renewed_pin
from proconsul.rpc import methods
from proconsul.rpc.table import Call
from proconsul.runtime.scope import run_concurrently
from proconsul.server.context import ServerContext
from proconsul.server.timers.root_timer import RootTimer
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal

log = logging.getLogger("proconsul.agent_ca")

POLL_S = 1.0
PROGRESS_S = 5.0
GRACE_S = 20.0
"""How long branches and often offline datacenters may hold a phase back. They then catch up by themselves."""
ABSENCE_S = 3 * 3600.0
"""The same for all other datacenters and machines. It fits into the day of a hub that is off at night."""
LOOK_S = 3600.0


class Rotation:
    """The endpoints and the routine of the primary's leader."""

    def __init__(self, context: ServerContext, follower: TrustFollower) -> None:
        self._context = context
        self._follower = follower
        self._grace: tuple[tuple[int, ...], float] = (), 0.0
        """The `Trust.progress` at which only such sites were awaited, and the loop's time when that ends."""
        self._awaited_since: tuple[tuple[int, ...], float] = (), 0.0
        """The `Trust.progress` at which a site or machine is awaited, and the loop's time at its start."""
        self._branch_reports: dict[str, tuple[Progress, float]] = {}
        """The last report of each branch, with the loop's time of its arrival."""

    def _trust(self) -> Trust:
        state = ca_state(self._context)
        trust = self._context.membership.refresh().trust
        return trust if trust.roots else state.trust

    async def status(self, _request: DCSpecificRequest, call: Call) -> RotationStatus:
        """Asks all datacenters how far they are."""
        call.authorizer.require("operator:read")
        trust = self._trust()
        reports = await self._progress(trust)
        excused = self._context.membership.roles.often_offline
        offline = sorted(name for name in excused if isinstance(reports.get(name), Refusal))
        present = {name: report for name, report in reports.items() if name not in offline}
        return replace(
            _evaluate(trust, present), offline=tuple(offline), is_renewal=_is_renewal(trust)
        )

    async def rotate(self, request: RotateRequest, call: Call) -> bool:
        """Starts a rotation, or adds to the names that the running one skips.

        A rotation starts again if no datacenter that responds has a key under its new root. So does a
        renewal, because the operator may distrust its key, or want to void the invitations.
        """
        call.authorizer.require("operator:write")
        skip = {name.lower() for name in request.skip}
        if skip:
            await self._check_names(skip)
        async with self._follower.lock:
            trust = self._trust()
            if trust.phase is Phase.STABLE and request.replaces != trust.signing_root.key_id:
                return False
            if (
                trust.phase is Phase.STABLE
                or _is_renewal(trust)
                or await self._has_lost_root(trust)
            ):
                trust = await self._begin(trust)
            await commit_trust(self._context, replace(trust, skipped=(*trust.skipped, *skip)))
        if ca_state(self._context).trust.signing_root == trust.signing_root:
            await self._follower.take_step()
        return True

    async def renew_forever(self) -> None:
        """A leader routine of the primary. It starts a rotation when the root is due."""
        timer = RootTimer(self._context)
        while True:
            await asyncio.sleep(LOOK_S)
            try:
                await self._renew(timer)
            except (ProconsulError, TimeoutError) as error:
                log.error("cannot renew the agents' root, will retry: %s", error)

    async def _renew(self, timer: RootTimer) -> None:
        root = self._trust().signing_root
        if not await timer.is_due(life_of(root)):
            return
        async with self._follower.lock:
            trust = self._trust()
            # Absent sites can verify only a root that its predecessor has cross-signed.
            if trust.signing_root != root or not ca_state(self._context).signer(root):
                return
            if trust.phase is Phase.STABLE or await self._is_lost_renewal(trust):
                await commit_trust(self._context, await self._begin(trust, renews=root))

    async def _is_lost_renewal(self, trust: Trust) -> bool:
        """Returns True if the key of a renewal was lost with the primary, before anybody had a signer."""
        is_unused = trust.phase is Phase.TRUST and _is_renewal(trust)
        return is_unused and await self._has_lost_root(trust)

    async def _has_lost_root(self, trust: Trust) -> bool:
        if ca_state(self._context).signer(trust.roots[-1]):
            return False
        reports = await self._progress(trust)
        certifiers = reports.keys() - self._context.membership.roles.branches
        return not any(_can_sign(trust, reports[name]) for name in certifiers)

    async def _check_names(self, skip: set[str]) -> None:
        trust = self._trust()
        reports = await self._progress(trust)
        known = {*reports, *trust.skipped} - {self._context.datacenter}
        for datacenter, report in reports.items():
            if isinstance(report, Progress):
                nodes = (*report.done, *report.gone, *dict(report.waiting))
                known |= {f"{datacenter}/{node}" for node in nodes}
        if unknown := sorted(skip - known):
            raise DomainError(
                f"cannot skip {', '.join(unknown)}: name a secondary datacenter or DATACENTER/NODE,"
                " as `proconsul tls ca status` lists them"
            )

    async def _begin(self, trust: Trust, renews: Root | None = None) -> Trust:
        """Stores the key of a new root, and returns the state that announces it."""
        context = self._context
        state = ca_state(self._context)
        previous = state.signer(trust.signing_root) or state.signer(state.trust.signing_root)
        root = agent_ca.create_root(
            trust.roots[-1].generation + 1, utc(context.unix_ns()), previous, renews=renews
        )
        await update_state(context, lambda old: replace(old, signers=(*old.signers, root)))
        log.info("rotating the agents' CA: root=%s", root.key_id[:16])
        return trust.with_root(context.datacenter, root)

    async def run(self) -> None:
        """A leader routine of the primary. It ends each phase once nobody is awaited."""
        membership = self._context.membership
        self._awaited_since = (), 0.0
        while True:
            record = membership.refresh()
            if record.trust.phase is Phase.STABLE:
                await membership.next_change(record)
            else:
                await self._advance(record.trust)
                await asyncio.sleep(POLL_S)

    async def _advance(self, trust: Trust) -> None:
        roles = self._context.membership.roles
        branches = roles.branches
        dispensable = (branches | roles.often_offline) - {self._context.datacenter}
        left_behind = dispensable.intersection(trust.skipped)
        waiting = _evaluate(trust, await self._progress(trust, left_behind)).waiting
        awaited = {row.name.partition("/")[0] for row in waiting}
        if not awaited <= dispensable:
            if not self._has_waited_enough(trust, waiting):
                return
            machines = {
                row.name for row in waiting if row.name.partition("/")[0] not in dispensable
            }
            awaited = machines | (awaited & dispensable)
        elif awaited and not self._has_grace_ended(trust):
            return
        async with self._follower.lock:
            # A branch could announce one signer after another.
            if trust_without(self._trust(), branches) == trust_without(trust, branches):
                if awaited:
                    log.warning("the rotation goes on without these: %s", sorted(awaited))
                    trust = replace(trust, skipped=(*trust.skipped, *awaited))
                await commit_trust(self._context, trust.advanced())
                log.info("rotation of the agents' CA: phase=%s", trust.advanced().phase)

    def _has_waited_enough(self, trust: Trust, waiting: Sequence[Awaited]) -> bool:
        """Returns True after `ABSENCE_S`, unless the primary itself cannot carry out the phase."""
        now = asyncio.get_running_loop().time()
        is_ready = all(row.name != self._context.datacenter for row in waiting)
        if self._awaited_since[0] != trust.progress or not is_ready:
            self._awaited_since = trust.progress, now
        return now - self._awaited_since[1] >= ABSENCE_S

    def _has_grace_ended(self, trust: Trust) -> bool:
        now = asyncio.get_running_loop().time()
        if self._grace[0] != trust.progress:
            self._grace = trust.progress, now + GRACE_S
        return now >= self._grace[1]

    async def _progress(
        self, trust: Trust, ignored: frozenset[str] = frozenset()
    ) -> dict[str, Progress | Refusal]:
        """Returns the report of each datacenter, or the reason why it gave none."""

        async def query(datacenter: str) -> Progress | Refusal:
            if recent := self._reusable_report(trust, datacenter):
                return recent
            try:
                async with asyncio.timeout(PROGRESS_S):
                    request = DCSpecificRequest(datacenter=datacenter)
                    report = await self._context.call(methods.AGENT_CA_PROGRESS, request)
            except (ProconsulError, TimeoutError) as error:
                return Refusal(str(error) or "timeout")
            if self._context.membership.roles.is_branch(datacenter):
                self._branch_reports[datacenter] = report, asyncio.get_running_loop().time()
            return report

        # Gossip forgets a dead datacenter after a while, but only the operator may leave it behind.
        record = self._context.membership.current
        known = {
            self._context.datacenter,
            *(signer.datacenter for signer in trust.signers if not signer.revoked),
        }
        known |= set(filter(record.datacenter, record.datacenters))
        names = sorted(known - record.roles.removed - ignored)
        return dict(zip(names, await run_concurrently("progress", map(query, names)), strict=True))

    def _reusable_report(self, trust: Trust, datacenter: str) -> Progress | None:
        """A running rotation asks a branch once in `POLL_S`, and only until it has confirmed the step."""
        report, received_at = self._branch_reports.get(datacenter, (None, 0.0))
        if (
            report is None
            or trust.phase is Phase.STABLE
            or not self._context.membership.roles.is_branch(datacenter)
            or not _can_sign(trust, report)
            or report.trust.step != trust.step
        ):
            return None
        is_recent = asyncio.get_running_loop().time() < received_at + POLL_S
        return report if is_recent or not report.waiting else None


def _is_renewal(trust: Trust) -> bool:
    return any(renewed_pin(root.certificate) for root in trust.roots[-1:])


def _can_sign(trust: Trust, report: Progress | Refusal) -> bool:
    """Returns True if the datacenter has a signer under the newest root."""
    return (
        isinstance(report, Progress)
        and report.has_signer
        and report.trust.roots[-1:] == trust.roots[-1:]
    )


def _evaluate(trust: Trust, reports: dict[str, Progress | Refusal]) -> RotationStatus:
    """Returns who has not confirmed the phase. A datacenter is skipped only while it cannot take part."""
    missing: list[Awaited] = []
    confirmed = 0
    for datacenter, report in reports.items():
        if isinstance(report, Refusal):
            missing.append(Awaited(datacenter, f"does not answer: {report}"))
        elif _can_sign(trust, report) and (
            report.trust.step == trust.step or report.trust.phase is trust.phase is Phase.TRUST
        ):
            confirmed += len(report.done)
            missing += (
                Awaited(f"{datacenter}/{node}", f"has not confirmed; it is {status} in gossip")
                for node, status in report.waiting
            )
        elif not any(_can_sign(trust, other) for other in reports.values()):
            missing.append(Awaited(datacenter, NO_SIGNER))
        elif report.trust.progress <= trust.progress:
            missing.append(Awaited(datacenter, "has not copied this phase; see its leader's log"))
    return RotationStatus(
        phase=trust.phase,
        roots=tuple(root.key_id for root in trust.roots),
        confirmed=confirmed,
        waiting=tuple(row for row in missing if row.name not in trust.skipped),
        skipped=tuple(row for row in missing if row.name in trust.skipped),
    )
