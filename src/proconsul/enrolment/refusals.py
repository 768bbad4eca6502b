"""Remembers which machines were refused, because nobody may be watching their own output.

A box that was sent to a shop repeats `setup` by itself. If that is refused, the shop looks switched off,
and only the server that refuses knows better. Only the leader's memory has this: after an election or a
restore, the box's next attempt brings it back.
"""

import asyncio
from collections.abc import Iterator
from typing import NamedTuple

from proconsul.domain.diagnosis.causes import enrolment
from proconsul.domain.diagnosis.findings import Finding, Severity
from proconsul.domain.enrolment import invitations as inv
from proconsul.domain.enrolment.machines import GATEWAY, SERVER, Applicant
from proconsul.enrolment.invitations import INVITATIONS, summarize
from proconsul.server.context import ServerContext
from proconsul.util.printable import plain_name, plain_text

KEPT_S = 600.0
"""How long a refusal counts, unless the machine tries again."""


class _Refusal(NamedTuple):
    node: str
    is_vital: bool
    """True for a server or a gateway, without which a site may be silent."""
    reason: str
    at_s: float


class RefusedMachines:
    """The last refusal for each invitation. Only the holder of a valid invitation can cause one."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._clock = asyncio.get_running_loop().time
        self._refusals: dict[str, _Refusal] = {}

    def note(self, invitation_id: str, applicant: Applicant, reason: str) -> None:
        """Replaces the invitation's last refusal."""
        self._forget_old()
        is_vital = not {SERVER, GATEWAY}.isdisjoint(applicant.roles)
        node = plain_name(applicant.node)
        self._refusals[invitation_id] = _Refusal(node, is_vital, plain_text(reason), self._clock())

    def note_success(self, invitation_id: str, node: str) -> None:
        """Forgets the refusals that concern a machine which has now joined."""
        self._refusals = {
            key: refusal
            for key, refusal in self._refusals.items()
            if key != invitation_id and refusal.node != node
        }

    def reason(self, invitation_id: str) -> str:
        """Returns "NODE: REASON" if a machine with this invitation was refused lately, or else ""."""
        self._forget_old()
        refusal = self._refusals.get(invitation_id)
        return f"{refusal.node}: {refusal.reason}" if refusal else ""

    def findings(self) -> Iterator[Finding]:
        """Yields a finding for each open invitation. That of a client is a note, and explains no silence."""
        self._forget_old()
        for invitation_id, refusal in self._refusals.items():
            invitation = self._context.store.metadata.get(INVITATIONS, invitation_id).value
            if invitation and summarize(self._context, invitation).status == inv.OPEN:
                site = invitation.datacenter
                yield enrolment.REFUSED.found(
                    f"the machine {refusal.node} tries to join {site}, but is refused: {refusal.reason}",
                    datacenter=site,
                    node=refusal.node,
                    severity=None if refusal.is_vital else Severity.NOTE,
                    values={"invitation": invitation_id},
                )

    def _forget_old(self) -> None:
        since_s = self._clock() - KEPT_S
        self._refusals = {key: row for key, row in self._refusals.items() if row.at_s > since_s}
