"""The request and the response of `Federation.TestAlerts`. Consul has neither."""

from proconsul.domain.base import ReportRecord
from proconsul.domain.options import WriteRequest


class AlertTestRequest(WriteRequest, frozen=True):
    """Asks the leader of a datacenter to try its receivers."""

    datacenter: str = ""


class ReceiverResult(ReportRecord, frozen=True):
    """The outcome at one receiver. Its name is its position and its scheme, since the URL is a secret."""

    name: str
    delivered: bool
    error: str = ""


class AlertTestReport(ReportRecord, frozen=True):
    """The outcomes at the receivers of the leader `node`. The list is empty if it has none."""

    datacenter: str
    node: str
    primary_datacenter: str
    receivers: tuple[ReceiverResult, ...]
