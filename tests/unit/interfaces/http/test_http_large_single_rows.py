"""Answers that consist of one large row are made in steps, too."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from http_asking import ask, make
from http_fake_agent import FakeAgent

from proconsul.domain.config_entries import kinds
from proconsul.domain.config_entries.forms import view
from proconsul.domain.config_entries.messages import ConfigEntryResponse
from proconsul.domain.golang.json import to_json
from proconsul.domain.kv import DirEntry
from proconsul.interfaces.http.kv import entries_view
from proconsul.interfaces.http.responses import indented
from proconsul.rpc import methods

NAMES = [f"<service-{number}>" for number in range(1000)]
SERVICES = [kinds.IngressService(name=name) for name in NAMES]
ENTRIES = (
    kinds.IngressGatewayConfigEntry(
        name="a", listeners=[kinds.IngressListener(port=80, services=SERVICES)]
    ),
    kinds.ServiceResolverConfigEntry(
        name="a", subsets={name: kinds.ServiceResolverSubset(filter="a") for name in NAMES}
    ),
)


def portions_of(agent: FakeAgent, target: str) -> bytes:
    async def run() -> bytes:
        return b"".join((await ask(make(agent)[0], "GET", target)).portions)

    return asyncio.run(run())


@pytest.mark.parametrize("entry", ENTRIES, ids=["a nested list", "a map"])
def test_a_large_config_entry_is_encoded_in_portions(entry: Any) -> None:
    agent = FakeAgent()
    agent.answers[methods.CONFIG_ENTRY_GET] = ConfigEntryResponse(entry=entry)
    assert portions_of(agent, "/v1/config/kind/a") == to_json(view(entry))
    assert portions_of(agent, "/v1/config/kind/a?pretty") == indented(to_json(view(entry)))


def test_a_large_value_is_encoded_in_portions() -> None:
    agent, entry = FakeAgent(), DirEntry.of("a", b"x" * 500_000)
    agent.entries = {"a": entry}
    assert portions_of(agent, "/v1/kv/a?pretty") == indented(to_json(entries_view([entry])))
