"""The rule by which every certificate is replaced: when a share of its life is over, or if it is not valid.

A certificate that was signed by a wrong clock is expired or not yet valid once the clock is corrected, so the
same rule repairs it. Times are Unix seconds.
"""

import math
from datetime import timedelta
from typing import NamedTuple

from proconsul.util.refusal import Refusal

WARN_BEFORE = timedelta(days=28)
"""How long before its end a long-lived certificate is reported."""


class Validity(NamedTuple):
    """The period of a certificate (RFC 5280, section 4.1.2.5)."""

    begins_s: float
    ends_s: float

    def fault(self, now_s: float) -> Refusal | None:
        """Returns "is not yet valid" or "has expired", or None for a valid certificate."""
        if now_s < self.begins_s:
            return Refusal("is not yet valid")
        return Refusal("has expired") if now_s >= self.ends_s else None

    def due_in_s(self, now_s: float, share: float) -> float:
        """Returns the seconds until the certificate has to be replaced, which is 0 if it is due."""
        if self.fault(now_s):
            return 0.0
        return max(0.0, self.begins_s + share * (self.ends_s - self.begins_s) - now_s)

    def may_replace(self, held: Validity, now_s: float) -> bool:
        """Returns False if `held` can be used sooner, because the signer's clock differs from ours."""
        return self._usable_from(now_s) <= held._usable_from(now_s)

    def _usable_from(self, now_s: float) -> float:
        return math.inf if now_s >= self.ends_s else max(now_s, self.begins_s)
