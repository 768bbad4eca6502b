"""No token takes over the catalog entries of others. tests/current makes the same attempts beside Consul."""

from typing import Any

import pytest

from tests.support.simulation.by_hand import configure
from tests.support.simulation.federation import Federation
from tests.support.takeover_attempts import AttackedAgent, attempts


@pytest.fixture
def agent(federation: Federation) -> AttackedAgent:
    """The agent's own token may do everything, so a write that it made for the attacker would succeed."""
    federation.token = "root"
    tokens = {"initial_management": "root", "agent": "root"}
    acl = {"enabled": True, "default_policy": "deny", "tokens": tokens}
    server = configure(
        federation.machine("dc1", "s1", "server"), bootstrap=True, acl=acl, verify_incoming=False
    )
    federation.until(server.is_ready)

    def send(method: str, path: str, body: Any, token: str) -> tuple[int, bytes]:
        response = server.http(method, path, b"" if body is None else body, token)
        return response.status, response.body

    return AttackedAgent(send, "root", server.name)


def test_no_attempt_changes_the_rows_of_another_service_or_node(agent: AttackedAgent) -> None:
    assert list(filter(agent.falls_to, attempts())) == []


def test_a_cached_certificate_needs_permission_for_its_service(agent: AttackedAgent) -> None:
    assert not agent.gives_away_a_cached_certificate()


@pytest.mark.ci
def test_every_attempt_succeeds_with_a_management_token(agent: AttackedAgent) -> None:
    assert [each for each in attempts() if not agent.falls_to(each, is_authorized=True)] == []
