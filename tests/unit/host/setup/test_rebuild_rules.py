"""When a server of dc1 may start from a snapshot, which supersedes all other state of its datacenter."""

from contextlib import nullcontext
from typing import Any

import pytest

from proconsul.domain.federation.membership import Membership
from proconsul.host.setup.rebuild_rules import RebuildFacts, check_rebuild
from proconsul.host.setup.survivors import Survivor, SurvivorRoute
from proconsul.util.command_errors import CommandError
from proconsul.util.refusal import Refusal
from tests.unit.host.setup.test_planner import JOIN, SERVER, spec

FORCE = {"is_forced": True}
SECONDARY = {"primary": "dc2"}
EXPIRED = {"certificate_fault": Refusal("has expired")}


def accepts(datacenter: str, *, has_state: bool = True) -> Survivor:
    return Survivor(
        SurvivorRoute(datacenter, ("10.0.0.2", 8300)), "key", Membership(), has_state=has_state
    )


def refuses(datacenter: str) -> Survivor:
    return Survivor(SurvivorRoute(datacenter, ("10.0.0.2", 8300)), "key")


@pytest.mark.parametrize(
    ("options", "facts", "survivors", "refusal"),
    [
        ({}, {}, [], None),
        (FORCE | JOIN, {}, [accepts("dc1")], "still has state"),
        ({}, {}, [accepts("dc1", has_state=False)], None),
        ({}, {}, [refuses("dc1")], "does not accept this one"),
        ({}, {}, [accepts("dc1", has_state=False), refuses("dc2")], "not accepted by dc2"),
        ({}, {}, [accepts("dc2"), refuses("dc3")], "not accepted by dc3"),
        ({}, {}, [accepts("dc2"), refuses("dc2")], None),
        ({}, SECONDARY, [accepts("dc2"), refuses("dc3")], None),
        ({}, {"removed": {"dc3"}}, [refuses("dc3")], None),
        (JOIN, {}, [refuses("dc2")], None),
        (FORCE, {}, [refuses("dc2")], None),
        ({}, EXPIRED, [], "has expired"),
        ({}, EXPIRED | {"datacenters": {"dc1"}}, [], None),
        ({}, SECONDARY, [], "dc2 does not answer"),
        ({}, SECONDARY | {"keeps_key": True}, [], None),
    ],
)
def test_a_rebuild_loses_no_later_data_and_does_not_lock_the_server_out(
    options: dict[str, Any], facts: dict[str, Any], survivors: list[Survivor], refusal: str | None
) -> None:
    known = RebuildFacts(**{"primary": "dc1", "datacenters": {"dc1", "dc2"}} | facts)
    with pytest.raises(CommandError, match=refusal) if refusal else nullcontext():
        check_rebuild(spec(SERVER, **options), known, survivors)
