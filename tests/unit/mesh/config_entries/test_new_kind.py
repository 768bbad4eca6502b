"""A kind that is only added to the table is stored and served, and is kept away from Consul 1.8."""

from typing import Any

import pytest

from proconsul.compat.releases import CONSUL_1_8
from proconsul.domain.base import decode, encode
from proconsul.domain.codec.json_view import json_view
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.options import DCSpecificRequest
from proconsul.mesh.config_entries.endpoints import config_entries
from proconsul.rpc import methods
from proconsul.util.errors import ProconsulError
from tests.support.endpoint_support import ServerInMemory


class Quota(kinds.ConfigEntry, frozen=True, gc=False):
    KIND = "quota"

    max_calls: int = 0


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setitem(kinds.ENTRY_TYPES, "quota", Quota)
    monkeypatch.setattr(kinds, "LATER_KINDS", kinds.LATER_KINDS | {"quota"})
    server: Any = ServerInMemory()
    server.serve(config_entries(server))
    return server


def write(server: Any) -> None:
    entry = from_map({"kind": "quota", "name": "web", "max_calls": "7"})
    server.handle(methods.CONFIG_ENTRY_APPLY, ConfigEntryRequest("", "dc1", entry))


def test_a_secondary_gets_the_kind_only_if_it_names_it(server: Any) -> None:
    write(server)
    assert not server.handle(methods.CONFIG_ENTRY_LIST_ALL, DCSpecificRequest()).entries
    response = server.handle(methods.CONFIG_ENTRY_LIST_ALL, DCSpecificRequest(kinds=["quota"]))
    (entry,) = decode(encode(response), type(response)).entries
    assert list(json_view(entry).items()) == [
        ("Kind", "quota"), ("Name", "web"), ("MaxCalls", 7),
        ("CreateIndex", server.index), ("ModifyIndex", server.index),
    ]  # fmt: skip


def test_the_kind_is_refused_beside_a_server_of_consul(server: Any) -> None:
    server.run_beside(CONSUL_1_8)
    with pytest.raises(ProconsulError, match="quota entries are refused"):
        write(server)


def test_the_state_reports_that_consul_could_not_read_it(server: Any) -> None:
    assert not server.store.config_entries.had_later_kinds()
    write(server)
    assert server.store.config_entries.had_later_kinds()
