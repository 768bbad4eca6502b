"""Reusing the conversions of an entry's sources."""

from copy import replace
from typing import Any
from unittest.mock import patch

import pytest

from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionJWTProvider,
    IntentionJWTRequirement,
)
from proconsul.domain.mesh.config_entries.kinds import ServiceIntentionsConfigEntry, SourceIntention
from proconsul.domain.mesh.intentions.entries import intention_of, intentions_of
from proconsul.state import intention_converter
from proconsul.state.intention_converter import SourceConverter

WEB = SourceIntention(name="web", action="allow")
API = SourceIntention(name="api", action="allow")
ENTRY = ServiceIntentionsConfigEntry(name="db", sources=[WEB, API], create_index=5, modify_index=5)


@pytest.mark.parametrize(
    "change",
    [
        {},
        {"sources": [replace(WEB, action="deny"), API]},
        {"sources": [API]},
        {"sources": [API, replace(WEB, peer="other"), WEB]},
        {"sources": None},
        {"meta": {"owner": "ops"}},
        {"jwt": IntentionJWTRequirement(providers=[IntentionJWTProvider(name="okta")])},
        {"create_index": 9},
    ],
)
def test_a_later_version_is_converted_as_if_it_were_the_first(change: dict[str, Any]) -> None:
    converter = SourceConverter()
    converter.intentions_of(ENTRY)
    later = replace(ENTRY, modify_index=9, **change)
    assert converter.intentions_of(later) == intentions_of(later)
    assert converter.intentions_of(ENTRY) == intentions_of(ENTRY)


def test_only_the_changed_source_is_converted_again() -> None:
    converter = SourceConverter()
    converter.intentions_of(ENTRY)
    denied = replace(WEB, action="deny")
    later = replace(ENTRY, sources=[denied, API], modify_index=9)
    with patch.object(intention_converter, "intention_of", wraps=intention_of) as convert:
        converter.intentions_of(later)
    convert.assert_called_once_with(later, denied)
