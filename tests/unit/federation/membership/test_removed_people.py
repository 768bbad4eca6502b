"""The primary closes a removed person's connections for each site that may have signed for her.

See docs/design/certificates.md.
"""

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from proconsul.cluster.server_meta import ServerMeta
from proconsul.compat.capabilities import Capability
from proconsul.domain.federation.removed_people import (
    PersonRemoval,
    service_cutoffs,
    unsettled_removals,
)
from proconsul.domain.mesh.ca.people import CONFIRMATION_S, CertifiedIdentities
from proconsul.federation.membership.removed_people import removed_people
from proconsul.runtime.scope import TaskScope
from tests.support.listed_machines import leader_with

pytestmark = pytest.mark.virtual_time

PLACE = "s.dc2", "s", "dc2", ("10.0.0.1", 8300)
CURRENT = ServerMeta(*PLACE, is_proconsul=True, announced=Capability.PEOPLE)
OLDER = ServerMeta(*PLACE, build="1.8.7")
UNKNOWN = ServerMeta(*PLACE, build="1.8.7", is_listed=True)


@pytest.mark.parametrize(
    ("servers", "is_final", "closed"),
    [
        ([CURRENT], True, ["web"]),
        ([CURRENT], False, ["*"]),
        ([OLDER, CURRENT], False, ["*"]),
        ([UNKNOWN], False, ["*"]),
        ([], False, ["*"]),
        ([OLDER], False, []),
    ],
)
async def test_all_identities_are_closed_unless_a_site_names_hers_or_is_too_old_to_sign(
    servers: list[ServerMeta], is_final: bool, closed: list[str]
) -> None:
    leader = await leader_with(PersonRemoval("ada", 10**18).row())
    response = CertifiedIdentities(("web",), is_final=is_final)
    leader.call_datacenter = mock.AsyncMock(return_value=response)
    router: Any = SimpleNamespace(servers=lambda _site: servers)
    sites: Any = SimpleNamespace(others=lambda: {"dc2"})
    (settle,) = removed_people(leader, router, sites).primary_routines.values()
    async with TaskScope("people") as scope:
        scope.spawn("settle", settle())
        await asyncio.sleep(CONFIRMATION_S + 1)
    assert not unsettled_removals(leader.membership.current)
    assert list(service_cutoffs(leader.membership.current, "dc1")) == closed
