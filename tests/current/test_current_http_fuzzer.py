"""Raw requests and HTTP checks beside today's Consul.

FUZZ_SECONDS=600 make interop-current CONSUL=/usr/bin/consul ARGS="-k test_current_http_fuzzer"
"""

from __future__ import annotations

import pytest

from tests.interop.agent_support import current
from tests.interop.test_http_fuzzer import (  # noqa: F401 - pytest collects them
    pair,
    pytestmark,
    test_checks_send_the_same_and_get_the_same_status,
    test_raw_requests_get_the_same_status_and_store_the_same,
)


@pytest.fixture(scope="module")
def consul() -> tuple[str, ...]:
    return current()
