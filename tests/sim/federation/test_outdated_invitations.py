"""No invitation depends on a server that could ignore a part of it (ADR 76)."""

from __future__ import annotations

from typing import Any

import pytest

from proconsul.compat.releases import OUTDATED
from proconsul.compat.servers import ServerRelease, ServerSet
from proconsul.domain.enrolment import invitations
from proconsul.server.capabilities.replicas import ReplicaTracker
from tests.sim.federation.layouts import client_in_secondary, starts_from
from tests.support.simulation.federation import Federation


@starts_from(client_in_secondary)
def test_an_outdated_server_leads_to_no_line_that_it_would_misread(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    def invite(flags: str) -> str:
        return federation["s1"].try_run(f"federation invite {flags} dc2").output

    with monkeypatch.context() as outdated_follower:
        servers = ServerSet("dc1", [ServerRelease("s2", OUTDATED)])
        outdated_follower.setattr(ReplicaTracker, "current", lambda _: servers)
        assert "upgrade the server s2 to 0.4.0 first" in invite("-replace c2")
    with monkeypatch.context() as outdated_leader:
        response = invitations.InviteResponse

        def without_trust(*fields: Any, **named: Any) -> invitations.InviteResponse:
            return response(*fields, **named | {"trust": ""})

        outdated_leader.setattr(invitations, "InviteResponse", without_trust)
        output = invite("-role client")
        assert "to 0.4.0 first" in output
        assert invitations.LINE_PREFIX not in output
    assert invitations.LINE_PREFIX in invite("-replace c2")
