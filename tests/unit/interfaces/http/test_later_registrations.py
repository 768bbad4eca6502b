"""Programs may register services with the fields that Consul 1.9 to 1.22 know."""

import pytest

from tests.support.http_requests import make, put

LATER = {
    "Name": "web", "Partition": "default", "SocketPath": "", "Locality": {"Region": "eu"},
    "Ports": [{"Name": "http", "Port": 80, "Default": True}],
    "Check": {"TCP": "web:443", "TCPUseTLS": True, "Interval": "10s"},
    "Proxy": {"Mode": "direct", "TransparentProxy": None, "AccessLogs": {"Enabled": False}},
}  # fmt: skip


def test_a_registration_for_later_versions_is_taken(caplog: pytest.LogCaptureFixture) -> None:
    api, agent = make()
    assert put(api, "/v1/agent/service/register", LATER).status == 200
    ((_, (definition, _)),) = agent.calls
    assert definition.service.port == 80
    assert definition.checks[0].tcp_use_tls
    assert definition.service.locality.region == "eu"
    assert not definition.service.proxy.access_logs
    assert not caplog.messages


@pytest.mark.parametrize("fields", [{"Partition": "team-a"}, {"Nonsense": 1}])
def test_a_registration_that_would_do_less_than_it_says_is_refused(
    fields: dict[str, object],
) -> None:
    api, _ = make()
    response = put(api, "/v1/agent/service/register", {"Name": "web", **fields})
    assert response.status == 400
    assert b"unknown field" in response.body


@pytest.mark.parametrize("body", [{"Name": "a", "Proxy": 5}, {"Name": "a", "Ports": [5]}, [], 5])
def test_wrong_types_are_errors(body: object) -> None:
    api, _ = make()
    assert put(api, "/v1/agent/service/register", body).status == 400
