"""What an agent that keeps running after its revocation costs the servers."""

from unittest import mock

import pytest

from tests.sim.federation.layouts import server_and_client, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.services import Service

pytestmark = pytest.mark.ci


@starts_from(server_and_client)
def test_the_queries_of_a_revoked_client_do_not_each_cost_a_handshake(
    federation: Federation,
) -> None:
    s1, c1 = federation.of("dc1")
    Service(c1, "web", ["api.dc1", "db.dc1"])
    federation.sleep(5)
    s1.run("machines revoke c1")
    with mock.patch.object(c1, "connect", wraps=c1.connect) as connect:
        federation.sleep(30)
    assert 0 < sum(call.args[1] == (s1.address, 8300) for call in connect.call_args_list) < 90
