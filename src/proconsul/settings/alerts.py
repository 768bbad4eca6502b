"""The receivers of alerts. Consul has no such settings."""

import re
from typing import Annotated

from proconsul.settings.declare import Block, Setting, SettingGroup
from proconsul.settings.rules import require

RECEIVERS_MAX = 16

# The URLs are secrets, so no message repeats a value.
_URLS = require(
    lambda urls: (
        len(urls) <= RECEIVERS_MAX and all(re.fullmatch(r"[A-Za-z0-9]+://\S+", url) for url in urls)
    ),
    f"{{key}} must be a list of at most {RECEIVERS_MAX} URLs",
    'Write it as ["ntfys://ntfy.example.com/TOPIC"], with %20 for a space',
)
_HEARTBEAT_URL = require(
    lambda url: re.fullmatch(r"(https?://\S+)?", url) is not None,
    "{key} must begin with https:// or http://, and have no spaces",
    "Correct it",
)


class AlertSettings(SettingGroup, frozen=True):
    """Only the leader of the primary uses them."""

    block = Block("alerts.{}", debug="Alerts{}", reloadable=True, secret=True)

    urls: Annotated[tuple[str, ...], Setting(rule=_URLS)] = ()
    """The receivers of [alerts](../how-to/monitoring.md), as URLs of Apprise. Set it on each server of the
    primary."""
    heartbeat_url: Annotated[str, Setting(rule=_HEARTBEAT_URL)] = ""
    """Gets a GET request each minute, while the primary observes the sites and can deliver alerts."""

    @property
    def is_enabled(self) -> bool:
        return bool(self.urls or self.heartbeat_url)
