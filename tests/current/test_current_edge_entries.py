"""Consul 1.16 and we read, refuse and show the entries of API gateways alike."""

from __future__ import annotations

import json
import re
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from proconsul.domain.codec.json_view import json_view
from proconsul.domain.mesh.config_entries.forms import from_map
from tests.interop.agent_support import AgentProcess, Agents, current, ready
from tests.support.edge_samples import GATEWAY, HTTP_ROUTE, TCP_ROUTE, inline_certificate, mutations

pytestmark = [pytest.mark.peer, pytest.mark.extended, pytest.mark.timeout(300)]

BY_THE_SPECIFICATION = {".Hostnames[0]='*.b'", ".Rules[0].Services[0].Weight=0"}
OWN_WORDING = re.compile(
    r"TLS\.(M..Version|CipherSuites)|Hostnames\[0\]='\*'|(?i:xxx)|\]\.Name='a\\nb'"
)


def without_state(entry: dict[str, Any]) -> dict[str, Any]:
    return entry | dict.fromkeys(("Status", "Hash", "CreateIndex", "ModifyIndex"))


def difference(consul: AgentProcess, change: str, body: dict[str, Any]) -> object:
    """Returns both results if they differ. We may refuse more, and add a remedy to a message."""
    ours = from_map(body).normalize()
    problem = next(ours.problems(), None)
    status, _, response = consul.request("PUT", "/v1/config", body)
    message = response.decode()
    if status != 200:
        is_same = problem and (problem.startswith(message.strip()) or OWN_WORDING.search(change))
        return None if is_same else (problem, message)
    if problem:
        return None
    theirs = without_state(consul.get(f"/v1/config/{ours.kind}/{ours.name}"))
    shown = without_state(json_view(ours))
    return None if shown == theirs else (shown, theirs)


def test_each_mutation_of_an_entry_has_the_same_result(tmp_path: Path) -> None:
    with closing(Agents(tmp_path)) as agents:
        consul = ready(agents.server(current(), "s1"))
        differences = {
            change: found
            for entry in (GATEWAY, HTTP_ROUTE, TCP_ROUTE, inline_certificate())
            for change, body in ((entry["Kind"], entry), *mutations(entry))
            if (found := difference(consul, change, body))
        }
    assert differences.keys() == BY_THE_SPECIFICATION, json.dumps(differences, indent=1)
