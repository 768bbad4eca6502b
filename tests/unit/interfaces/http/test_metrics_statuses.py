"""Which responses of the metrics backend reach the browser."""

import pytest

from tests.unit.interfaces.http.test_metrics_proxy import JSON, proxied


@pytest.mark.parametrize(("status", "relayed"), [(302, 502), (400, 400)])
async def test_json_is_passed_on_with_an_error_but_not_with_a_redirect(
    status: int, relayed: int
) -> None:
    response, _ = await proxied(reply=b"HTTP/1.1 %d X\r\n%b\r\n{}" % (status, JSON))
    assert response.status == relayed
