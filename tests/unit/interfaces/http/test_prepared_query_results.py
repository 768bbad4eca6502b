"""The response of `/v1/query/:query/execute` has only Consul's fields, unless a client asks for more."""

import json

import pytest
from msgspec import UNSET, UnsetType

from proconsul.domain.queries.types import PreparedQueryExecuteResponse
from proconsul.rpc import methods
from tests.support.http_fake_agent import META
from tests.support.http_requests import get, make


@pytest.mark.parametrize(
    ("ignores_labels", "parameters", "expected"),
    [(True, "?labels", True), (UNSET, "?labels", None), (True, "?connect=true", None)],
)
def test_it_says_on_request_that_a_query_ignores_labels(
    ignores_labels: bool | UnsetType, parameters: str, expected: bool | None
) -> None:
    api, agent = make()
    agent.responses[methods.PREPARED_QUERY_EXECUTE] = PreparedQueryExecuteResponse(
        ignores_labels=ignores_labels, **META
    )
    body = json.loads(get(api, f"/v1/query/web/execute{parameters}").body)
    assert body.get("IgnoresLabels") is expected
