"""What `AclFilter` shows of a result, and what it reports as hidden."""

import pytest
from msgspec import UNSET

from proconsul.acl.filtering import NO_SERVICE, AclFilter
from proconsul.domain.catalog import types as c
from tests.support.endpoint_support import authorizer_for

READS_WEB = authorizer_for('node_prefix "" { policy = "read" } service "web" { policy = "read" }')


@pytest.mark.parametrize(
    ("token", "is_visible", "flag"), [("t", False, True), ("t", True, UNSET), ("", False, UNSET)]
)
def test_a_response_has_the_flag_only_if_it_reports_hidden_rows(
    token: str, is_visible: bool, flag: object
) -> None:
    acl = AclFilter(READS_WEB, token)
    acl.note(is_visible)
    assert acl.is_filtered is flag


@pytest.mark.parametrize(
    ("requested", "stored", "looked_up"),
    [("web", [], "web"), ("WEB", ["web"], "WEB"), ("WEB", ["Web"], NO_SERVICE)],
)
def test_a_service_is_looked_up_if_its_requested_or_stored_spelling_is_readable(
    requested: str, stored: list[str], looked_up: str
) -> None:
    assert AclFilter(READS_WEB, "t").visible_name(requested, lambda _: stored) == looked_up


def node_with(*services: str) -> c.NodeInfo:
    return c.NodeInfo(
        services=[c.NodeService(service=name) for name in services],
        checks=[c.HealthCheck(service_name=name) for name in services],
    )


def test_a_node_loses_only_its_hidden_services_and_their_checks() -> None:
    visible_part = AclFilter(READS_WEB, "t").visible_part
    assert visible_part(node_with("web", "db")) == node_with("web")
    assert visible_part(c.NodeInfo()) == c.NodeInfo()
