"""A gap is a finding about something that a report on all datacenters lacks."""

from proconsul.domain.diagnosis.causes.routes import OFFLINE
from proconsul.domain.diagnosis.findings import FindingRow


def is_absence(gap: FindingRow) -> bool:
    """Returns True if an often-offline datacenter is away, which changes no verdict and no exit status."""
    return gap.cause == OFFLINE.code
