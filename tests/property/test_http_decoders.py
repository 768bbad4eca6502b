"""Any bytes from a client get a response or a closed connection, and never an unhandled error."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from proconsul.domain.api.json_decode import decode_service_definition
from proconsul.domain.golang.parse import GoDecodeError, parse_json
from proconsul.interfaces.http.query import clean_path
from proconsul.interfaces.http.routes import build_api
from proconsul.net.http import Request, Response
from tests.support.configs import runtime_config
from tests.support.http_fake_agent import FakeAgent

QUICK = settings(max_examples=150, deadline=None)
JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(max_size=5),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(
            st.sampled_from(
                ["Name", "Port", "Tags", "Check", "Checks", "TTL", "Proxy", "Meta", "x"]
            ),
            inner,
            max_size=4,
        )
    ),
    max_leaves=12,
)


@pytest.mark.ci
@QUICK
@given(st.binary(max_size=40), st.sampled_from(["GET", "PUT", "DELETE"]))
async def test_any_target_is_served(tail: bytes, method: str) -> None:
    api = build_api(FakeAgent(), runtime_config())
    response = api(Request(method, b"/v1/kv/" + tail, ("127.0.0.1", 1)))
    response = response if isinstance(response, Response) else await response
    assert response.status in {200, 301, 307, 400, 404, 500}
    assert b"\n" not in response.head.replace(b"\r\n", b"")


@pytest.mark.ci
@QUICK
@given(JSON)
def test_definitions_decode_or_are_refused(value: object) -> None:
    try:
        definition = decode_service_definition(value)
    except GoDecodeError:
        return
    assert isinstance(definition.service.service, str)
    assert isinstance(definition.service.port, int)


@QUICK
@given(st.binary(max_size=60))
def test_bodies_parse_or_are_refused(body: bytes) -> None:
    try:
        parse_json(body)
    except GoDecodeError:
        pass


@QUICK
@given(st.text(alphabet="/.a", max_size=12))
def test_cleaning_is_final(path: str) -> None:
    cleaned = clean_path(path)
    assert cleaned.startswith("/")
    assert clean_path(cleaned) == cleaned
    assert "//" not in cleaned
