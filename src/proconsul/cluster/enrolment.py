"""The new machine's side of enrolment (ADR 20)."""

from __future__ import annotations

from collections.abc import Sequence

from proconsul.domain.enrolment import Applicant, Enrolment
from proconsul.domain.invitations import InvitationLine
from proconsul.util.address import Address


async def enrol(
    line: InvitationLine, applicant: Applicant, via: Sequence[Address] = (), timeout_s: float = 20.0
) -> Enrolment:
    """Redeems an invitation. Raises `ProconsulError` with the reason and the remedy."""
    raise NotImplementedError
