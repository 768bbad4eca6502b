"""Compact rows share memory, and nothing else tells them from the decoded rows."""

from hypothesis import given
from hypothesis import strategies as st
from msgspec import UNSET

from proconsul.domain.base import decode, encode
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.compact import compact_instance

NAMES = st.sampled_from(["", "web", "Web"])
TAGS = st.none() | st.lists(NAMES, max_size=1)
SERVICES = st.builds(
    c.NodeService,
    id=NAMES,
    service=NAMES,
    tags=TAGS,
    weights=st.sampled_from([None, c.Weights(1, 1), c.Weights(1, 0)]),
    proxy=st.builds(c.ConnectProxyConfig, mode=st.sampled_from([UNSET, "", c.DIRECT])),
    connect=st.builds(c.ServiceConnect, native=st.booleans()),
)
CHECKS = st.builds(
    c.HealthCheck,
    status=st.sampled_from(["", "other", c.PASSING]),
    service_id=NAMES,
    service_name=NAMES,
    service_tags=TAGS,
    definition=st.builds(c.HealthCheckDefinition, http=NAMES),
)


@given(SERVICES, st.none() | st.lists(CHECKS, max_size=3))
def test_the_encoding_stays(service: c.NodeService, checks: list[c.HealthCheck] | None) -> None:
    row = c.CheckServiceNode(service=service, checks=checks)
    assert encode(compact_instance(row)) == encode(row)


def test_decoded_rows_share_their_empty_structs() -> None:
    data = encode(c.CheckServiceNode(checks=[c.HealthCheck()]))
    row = compact_instance(decode(data, c.CheckServiceNode))
    assert row.service.proxy is c.NodeService().proxy
    assert row.checks
    assert row.checks[0].definition is c.HealthCheck().definition
