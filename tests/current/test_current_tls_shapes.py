"""Generated chains, files, keys and names beside today's Consul, which also has `ports.grpc_tls`.

FUZZ_SECONDS=600 make interop-current CONSUL=/usr/bin/consul ARGS="-k test_current_tls_shapes"
"""

from __future__ import annotations

import pytest

from tests.interop.agent_support import current
from tests.interop.test_tls_shapes import (  # noqa: F401 - pytest collects them
    pytestmark,
    test_ports_and_clients_accept_the_same_peers_as_consul,
)


@pytest.fixture(scope="module")
def consul() -> tuple[str, ...]:
    return current()
