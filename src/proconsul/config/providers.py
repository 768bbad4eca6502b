"""Checks entries like `provider=...`. An entry that can never be resolved stops the agent from starting."""

from proconsul.config.merge import Merged
from proconsul.settings.agent import AgentConfig
lazy from proconsul.cluster.discovery.provider import DiscoveryError
lazy from proconsul.cluster.discovery.resolver import installed_discover


def check_providers(config: AgentConfig, merged: Merged) -> None:
    """Raises SettingError for the first entry that is malformed or names an unknown provider."""
    for key, entries in (
        ("retry_join", config.join_lan.retry_join),
        ("retry_join_wan", config.join_wan.retry_join),
        ("primary_gateways", config.primary_gateways),
    ):
        for entry in entries:
            if "provider=" in entry:
                _check(key, entry, merged)


def _check(key: str, entry: str, merged: Merged) -> None:
    try:
        installed_discover().provider(entry)
    except DiscoveryError as error:
        remedy = 'Write it as provider=NAME key=value key="value with spaces"'
        raise merged.error(key, str(error), remedy) from None
