"""The view of a finding in the reports about all datacenters."""

from __future__ import annotations

from typing import Self

from proconsul.domain.base import GoStruct
from proconsul.domain.diagnosis.causes.routes import OFFLINE
from proconsul.domain.diagnosis.findings import Finding, sentence


class DatacenterFinding(GoStruct, frozen=True):
    """Something that a report lacks about a datacenter, or predicts for it."""

    datacenter: str
    cause: str
    reason: str
    remedy: str

    @classmethod
    def of(cls, finding: Finding) -> Self:
        """Returns the view."""
        return cls(finding.datacenter, finding.cause.code, finding.reason, sentence(finding.advice))

    @property
    def is_absence(self) -> bool:
        """True if an often-offline datacenter is away, which changes no verdict and no exit status."""
        return self.cause == OFFLINE.code
