"""Reads the result of `intention.check`, which only some agents give in full."""

from proconsul.client.models import IntentionCheckResult
from proconsul.domain.mesh.call.call_access import CallAccess


def access_in(result: IntentionCheckResult) -> CallAccess:
    """Returns the result of a check with `requests`. For Consul, a rule for HTTP requests is a denial."""
    return CallAccess(
        result.access or (CallAccess.ALLOWED if result.allowed else CallAccess.DENIED)
    )
