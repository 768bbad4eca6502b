"""Reads the result of `intention.check`, which only some agents give in full."""

from proconsul.client.models import IntentionCheckResult
from proconsul.domain.mesh.call.access import Access


def access_in(result: IntentionCheckResult) -> Access:
    """Returns the result of a check with `requests`. For Consul, a rule for HTTP requests is a denial."""
    return Access(result.access or (Access.ALLOWED if result.allowed else Access.DENIED))
