"""Raw requests and HTTP checks beside today's Consul.

make explore NAME=current SECONDS=600 CONSUL=/usr/bin/consul ARGS="-k current_http_fuzzer"
"""

import pytest

from tests.interop.agent_support import current
from tests.interop.test_http_fuzzer import (  # noqa: F401 - pytest collects them
    pair,
    test_checks_send_the_same_and_get_the_same_status,
    test_raw_requests_get_the_same_status_and_store_the_same,
)
from tests.interop.test_http_fuzzer import pytestmark as MARKS

pytestmark = [*MARKS, pytest.mark.nightly, pytest.mark.given("CONSUL")]


@pytest.fixture(scope="module")
def consul() -> tuple[str, ...]:
    return current()
