"""Names that are slow to convert to lower case are limited in a registration."""

from __future__ import annotations

import pytest
from endpoint_support import ServerInMemory, registration
from msgspec.structs import replace

from proconsul.domain import catalog as c
from proconsul.rpc import methods
from proconsul.server.reads import RequestError


@pytest.mark.parametrize("field", ["check_id", "service_id", "node"])
def test_names_that_are_not_ascii_are_limited_in_all_checks_together(field: str) -> None:
    check = replace(c.HealthCheck(check_id="up"), **{field: "İ" * 1000})
    with pytest.raises(RequestError, match="not ASCII: 100000 characters"):
        ServerInMemory().call(methods.CATALOG_REGISTER, registration(checks=[check] * 100))
