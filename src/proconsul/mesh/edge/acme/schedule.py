"""Decides when a certificate is ordered. It does no I/O, and times are Unix seconds.

All that a decision depends on is in the two entries, so a new leader or a new primary continues the schedule.
"""

import math
from copy import replace

from proconsul.domain.mesh.config_entries.acme_certificate import (
    AcmeCertificateConfigEntry,
    AcmeIssuance,
)
from proconsul.domain.mesh.config_entries.certificates import InlineCertificateConfigEntry
from proconsul.domain.mesh.edge.issued import ACCOUNT_KEY, is_issued
from proconsul.mesh.edge.acme.chains import read_leaf
from proconsul.runtime.backoff import Backoff
from proconsul.util.clock import parse_rfc3339, rfc3339
from proconsul.util.errors import ProconsulError
from proconsul.util.printable import printable

RETRY_S_MIN = 30.0
RETRY_S_MAX = 6 * 3600.0
DUPLICATE_S = 34 * 3600.0
"""Let's Encrypt issues five certificates for the same names, and then one in each such period."""
RETRIES_PER_LIFETIME = 30
"""A short-lived certificate is retried more often, so that ten attempts fit into its last third."""
RETRY_AFTER_S_MAX = 7 * 86400.0
"""The longest period of a rate limit at Let's Encrypt."""
ERROR_CHARS_MAX = 1000
NAME_TAKEN = (
    "an operator has written the inline-certificate of this name, so none is ordered: delete that "
    "entry, or give the acme-certificate another name"
)


class OrderError(ProconsulError):
    """An order has failed. `retry_after_s` is the pause that the CA demands, or 0."""

    def __init__(self, message: str, retry_after_s: float = 0.0) -> None:
        super().__init__(message)
        self.retry_after_s = retry_after_s


def observe(
    entry: AcmeCertificateConfigEntry,
    stored: InlineCertificateConfigEntry | None,
    thumbprint: str,
    now: float,
) -> AcmeIssuance:
    """Returns the entry's progress, corrected by the stored certificate and the present account.

    The result has no thumbprint if nothing may be ordered.
    """
    if stored and not is_issued(stored):
        return AcmeIssuance(last_error=NAME_TAKEN)
    before = entry.issuance if entry.issuance and entry.issuance.thumbprint else AcmeIssuance()
    missing = replace(before, thumbprint=thumbprint, hostnames=None, not_after="", renew_at="")
    if stored is None:
        return missing
    leaf = read_leaf(stored.certificate)
    found = replace(missing, hostnames=leaf.hostnames, not_after=_format(leaf.validity.ends_s))
    if not leaf.covers(entry) or (stored.meta or {}).get(ACCOUNT_KEY) != entry.account_id:
        return found
    # The CA may have advanced the renewal of this certificate.
    is_same = before.not_after == found.not_after
    renew_at = (is_same and before.renew_at) or _format(leaf.renew_at)
    if now < parse_rfc3339(renew_at):
        return AcmeIssuance(thumbprint, found.hostnames, found.not_after, renew_at)
    return replace(found, renew_at=renew_at)


def due_in_s(issuance: AcmeIssuance, now: float) -> float:
    """Returns the time until the next order, which is 0 if it is due and infinite if there is none."""
    if not issuance.thumbprint:
        return math.inf
    backoff_s = parse_rfc3339(issuance.next_attempt) - now
    if backoff_s > RETRY_AFTER_S_MAX + RETRY_S_MAX:  # Only a wrong clock can have written that.
        backoff_s = 0.0
    return max(0.0, backoff_s, parse_rfc3339(issuance.renew_at) - now)


def backoff_s(attempts: int, stored: InlineCertificateConfigEntry | None) -> float:
    """Returns the pause after an order that follows `attempts` failed ones: 30 s, 2 min, 8 min and so on.

    That makes five orders in the first hour. Let's Encrypt allows five failed validations of a name, and
    one more every 12 minutes, which leaves some for the operator's retries.
    """
    longest_s = min(RETRY_S_MAX, _longest_pause_s(stored))
    return Backoff(RETRY_S_MIN, longest_s, failures=2 * attempts).delay_s()


def duplicate_pause_s(stored: InlineCertificateConfigEntry | None) -> float:
    """Returns the pause after a discarded certificate. The usual backoff would spend a week's limit."""
    return min(DUPLICATE_S, _longest_pause_s(stored))


def _longest_pause_s(stored: InlineCertificateConfigEntry | None) -> float:
    if stored is None:
        return math.inf
    begins_s, ends_s = read_leaf(stored.certificate).validity
    return (ends_s - begins_s) / RETRIES_PER_LIFETIME


def begin(issuance: AcmeIssuance, pause_s: float, now: float) -> AcmeIssuance:
    """Counts an order before it is sent, so that changing leaders cannot exhaust the CA's limits."""
    attempts = issuance.attempts + 1
    return replace(issuance, attempts=attempts, next_attempt=_format(now + pause_s), retry_after="")


def fail(issuance: AcmeIssuance, error: OrderError, pause_s: float, now: float) -> AcmeIssuance:
    """Records a failed order. The CA's text is shown in terminals, so it loses its control characters."""
    demanded_s = min(error.retry_after_s, RETRY_AFTER_S_MAX)
    if not issuance.next_attempt:  # An operator has requested a retry during the order.
        pause_s = 0.0
    return replace(
        issuance,
        last_error=printable(str(error)[:ERROR_CHARS_MAX]),
        last_error_at=_format(now),
        next_attempt=_format(now + max(pause_s, demanded_s)),
        retry_after=_format(now + demanded_s) if demanded_s > 0 else "",
    )


def advance(issuance: AcmeIssuance, renew_at: float) -> AcmeIssuance:
    """Moves the renewal to the time that the CA suggests, unless that is later."""
    is_earlier = renew_at < parse_rfc3339(issuance.renew_at)
    return replace(issuance, renew_at=_format(renew_at)) if is_earlier else issuance


def _format(time: float) -> str:
    return rfc3339(math.ceil(time)) or ""
