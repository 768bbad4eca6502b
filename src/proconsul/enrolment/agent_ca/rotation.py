"""Rotates the root of the agents' CA. The primary's leader drives it through the phases of `Phase`.

The phase is part of `Trust`, which every datacenter copies. So a new leader resumes a rotation, and so does a
new primary.
"""

from __future__ import annotations

import asyncio
import logging

from msgspec.structs import replace

from proconsul.cluster.router import Router
from proconsul.domain.enrolment.agent_ca import (
    AGENT_CA,
    AgentCaState,
    Awaited,
    Phase,
    Progress,
    RotateRequest,
    RotationStatus,
    Trust,
)
from proconsul.domain.errors import DomainError
from proconsul.domain.options import DCSpecificRequest
from proconsul.enrolment.agent_ca.signing import ca_state, update_state
from proconsul.pki import agent_ca
from proconsul.pki.certificates import load_certificate, utc
from proconsul.rpc import methods
from proconsul.rpc.blocking import next_change
from proconsul.rpc.table import Call
from proconsul.runtime.scope import run_concurrently
from proconsul.server.context import ServerContext
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.agent_ca")

POLL_S = 1.0
PROGRESS_S = 5.0


class Rotation:
    """The endpoints and the routine of the primary's leader."""

    def __init__(self, context: ServerContext, router: Router) -> None:
        self._context, self._router = context, router

    async def status(self, _request: DCSpecificRequest, call: Call) -> RotationStatus:
        """Asks all datacenters how far they are."""
        call.authorizer.require("operator:read")
        trust = ca_state(self._context).trust
        return _evaluate(trust, await self._progress(trust))

    async def rotate(self, request: RotateRequest, call: Call) -> bool:
        """Starts a rotation, or adds to the names that the running one skips."""
        call.authorizer.require("operator:write")
        skip = {name.lower() for name in request.skip}
        if skip:
            await self._check_names(skip)

        def change(state: AgentCaState) -> AgentCaState:
            if state.trust.phase is Phase.STABLE:
                if request.replaces != state.trust.signing_root.key_id:
                    return state
                state = self._begin(state)
            skipped = tuple(sorted({*state.trust.skipped, *skip}))
            return state.with_trust(replace(state.trust, skipped=skipped))

        state = await update_state(self._context, change)
        return state.trust.phase is not Phase.STABLE

    async def _check_names(self, skip: set[str]) -> None:
        trust = ca_state(self._context).trust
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

    def _begin(self, state: AgentCaState) -> AgentCaState:
        trust, now = state.trust, utc(self._context.unix_ns())
        previous = state.signer(trust.signing_root)
        root = agent_ca.create_root(trust.roots[-1].generation + 1, now, previous)
        log.info("rotating the agents' CA: root=%s", root.key_id[:16])
        return state.with_root(self._context.datacenter, root)

    def _repair(self, state: AgentCaState) -> AgentCaState:
        """Revokes the signers of removed datacenters, and replaces a root that cannot be used.

        The key is missing after an old snapshot was restored, or after a promotion early in a rotation.
        A root is not valid yet if it was made while the leader's clock was wrong.
        """
        context = self._context
        state = state.with_trust(state.trust.revoking(context.membership.refresh().roles.removed))
        root = state.trust.roots[-1]
        begins = load_certificate(root.certificate).not_valid_before_utc
        is_early = state.trust.phase is Phase.TRUST and begins > utc(context.unix_ns())
        return self._begin(state) if is_early or state.signer(root) is None else state

    async def run(self) -> None:
        """A leader routine of the primary. It ends each phase once nobody is awaited."""
        context = self._context
        while True:
            found = context.store.metadata.get(AGENT_CA)
            if (state := found.value) is None:
                log.error(
                    "%s is the primary, but has no CA for agents, so no certificate is renewed;"
                    " restore a snapshot, or promote another datacenter", context.datacenter,
                )  # fmt: skip
            elif await update_state(context, self._repair) != state:
                continue
            elif state.trust.phase is not Phase.STABLE:
                await self._advance(state.trust)
                await asyncio.sleep(POLL_S)
                continue
            await next_change([found.watch])

    async def _advance(self, trust: Trust) -> None:
        if _evaluate(trust, await self._progress(trust)).waiting:
            return
        state = await update_state(
            self._context,
            lambda now: now.with_trust(trust.advanced()) if now.trust == trust else now,
        )
        log.info("rotation of the agents' CA: phase=%s", state.trust.phase)

    async def _progress(self, trust: Trust) -> dict[str, Progress | str]:
        """Returns the report of each datacenter, or the reason why it gave none."""

        async def ask(datacenter: str) -> Progress | str:
            try:
                async with asyncio.timeout(PROGRESS_S):
                    request = DCSpecificRequest(datacenter=datacenter)
                    return await self._context.call(methods.AGENT_CA_PROGRESS, request)
            except (ProconsulError, TimeoutError) as error:
                return str(error) or "timeout"

        # Gossip forgets a dead datacenter after a while, but only the operator may leave it behind.
        signing = {signer.datacenter for signer in trust.signers if not signer.revoked}
        names = sorted(
            {*signing, *self._router.datacenters()} - self._context.membership.roles.removed
        )
        return dict(zip(names, await run_concurrently("progress", map(ask, names)), strict=True))


def _evaluate(trust: Trust, reports: dict[str, Progress | str]) -> RotationStatus:
    """Returns who has not confirmed the phase. A datacenter is skipped only while it cannot take part."""
    missing: list[Awaited] = []
    confirmed = 0
    for datacenter, report in reports.items():
        if isinstance(report, str):
            missing.append(Awaited(datacenter, f"does not answer: {report}"))
        elif report.has_signer and report.trust.step == trust.step:
            confirmed += len(report.done)
            missing += (
                Awaited(f"{datacenter}/{node}", f"has not confirmed; it is {status} in gossip")
                for node, status in report.waiting
            )
        elif not (trust.roots[-1] in report.trust.roots and trust.is_behind(report.trust)):
            missing.append(Awaited(datacenter, "has not copied this phase; see its leader's log"))
    return RotationStatus(
        trust.phase,
        tuple(root.key_id for root in trust.roots),
        confirmed,
        tuple(row for row in missing if row.name not in trust.skipped),
        tuple(row for row in missing if row.name in trust.skipped),
    )
