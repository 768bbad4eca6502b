"""Which datacenters `services publish` believes."""

from unittest.mock import Mock

import pytest

from proconsul.client.models import MachineList, ServiceEntry
from proconsul.publishing.placement import Placement, locate
from proconsul.util.command_errors import CommandError


def _locate(datacenter: str = "", edge_kind: str = "api-gateway", **machines: object) -> Placement:
    """Both branches list `web`, and every datacenter lists an edge."""
    row = ServiceEntry.from_raw({"Node": {"Datacenter": "dc1"}, "Service": {"Kind": edge_kind}})
    client = Mock()
    client.using.return_value = client
    client.catalog.datacenters.return_value = ["dc1", "shop1", "shop2"]
    client.machine.list.return_value = MachineList.from_raw(
        {"Branches": ["shop1", "shop2"], **machines}
    )
    client.health.service.return_value = [row]
    client.health.connect.side_effect = lambda _, dc: [] if dc == "dc1" else [row]
    return locate(client, client, "web", datacenter)


def test_a_branch_counts_only_if_the_centre_names_it() -> None:
    claimed = _locate()
    assert (claimed.homes, claimed.claimants) == (set(), {"shop1", "shop2"})
    assert [edge.datacenter for edge in claimed.edges] == ["dc1"]
    assert _locate("shop2").homes == {"shop2"}
    assert _locate(BranchServices={"shop1": ["web"], "shop2": ["api"]}).homes == {"shop1"}


def test_an_application_named_edge_blocks_publishing_unless_it_is_in_a_branch() -> None:
    holder = {"State": "active", "Services": ["edge"]}
    with pytest.raises(CommandError, match="not an API gateway"):
        _locate(edge_kind="")
    with pytest.raises(CommandError, match="machines withdraw"):
        _locate(Machines=[holder | {"Datacenter": "dc1"}])
    _locate(Machines=[holder | {"Datacenter": "shop1"}])
