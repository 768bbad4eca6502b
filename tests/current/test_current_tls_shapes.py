"""Generated chains, files, keys and names beside today's Consul, which also has `ports.grpc_tls`.

make explore NAME=current SECONDS=600 CONSUL=/usr/bin/consul ARGS="-k current_tls_shapes"
"""

import pytest

from tests.interop.agent_support import current
from tests.interop.test_tls_shapes import pytestmark as MARKS
from tests.interop.test_tls_shapes import (  # noqa: F401 - pytest collects them
    test_ports_and_clients_accept_the_same_peers_as_consul,
)

pytestmark = [*MARKS, pytest.mark.nightly, pytest.mark.given("CONSUL")]


@pytest.fixture(scope="module")
def consul() -> tuple[str, ...]:
    return current()
