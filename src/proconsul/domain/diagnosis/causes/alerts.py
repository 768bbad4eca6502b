"""Alerts that reach nobody.

The servers of the primary find these if one of them has the settings `alerts`.
"""

from proconsul.domain.diagnosis.findings import Component, PlainCause, Severity
from proconsul.domain.federation.remedies import investigate

RECEIVER_FAILS = PlainCause(
    "alert-receiver-fails",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "A receiver of alerts or of the heartbeat has failed for five minutes, or its URL is invalid.",
    investigate(
        "repair the receiver, or correct its URL on {node}. Then run `proconsul federation test-alerts`"
    ),
)
UNCONFIGURED = PlainCause(
    "alerts-unconfigured",
    Component.CONFIGURATION,
    Severity.WARNING,
    "Only some servers of the primary have receivers of alerts, so alerts stop while another one leads.",
    investigate("copy the file with the settings for alerts to {node}, and reload its agent"),
    is_upkeep=True,
)
