"""Only the passing of time replaces the mesh's root. A wrong clock never does."""

from __future__ import annotations

import asyncio
import time

import pytest

from proconsul.mesh.ca.renewal import RootRenewal
from proconsul.pki import agent_ca
from proconsul.pki.certificates import CertificateError, facts_of, utc
from tests.support.authority_support import CLUSTER, Datacenter, accepted, made_primary

pytestmark = pytest.mark.virtual_time(deadline_s=86400)

YEAR_S = 365 * 86400


@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.parametrize("years", [-100, -11, 11, 70])
async def test_a_jump_keeps_the_root_and_its_key(years: int, is_running: bool) -> None:
    primary = await made_primary()
    before = primary.root_ids, primary.ca.signer()
    renewal = RootRenewal(primary.ca)
    if is_running:
        await renewal.renew()
    primary.now_ns += years * YEAR_S * 10**9
    await renewal.renew()
    assert (primary.root_ids, primary.ca.signer()) == before


@pytest.mark.parametrize(("watched_s", "is_replaced"), [(4000, True), (3000, False)])
async def test_an_expired_root_signs_nothing_and_is_replaced_if_the_leader_saw_its_last_hour(
    watched_s: int, is_replaced: bool
) -> None:
    primary = await made_primary()
    root = primary.ca.active_root()
    renewal = RootRenewal(primary.ca)
    primary.now_ns += (10 * YEAR_S - watched_s) * 10**9
    await asyncio.sleep(await renewal.renew())
    primary.now_ns += watched_s * 10**9
    with pytest.raises(CertificateError, match="has expired"):
        await primary.leaf()
    await renewal.renew()
    assert (primary.ca.active_root() != root) == is_replaced


@pytest.mark.parametrize("year", [1970, 2090])
async def test_a_root_from_a_wrong_clock_is_valid_after_the_correction(year: int) -> None:
    primary = Datacenter("dc1", ClusterID=CLUSTER)
    primary.now_ns = (year - 1970) * YEAR_S * 10**9
    await primary.ca.initialize_primary()
    agents_root = agent_ca.create_root(1, utc(primary.now_ns))
    primary.now_ns = time.time_ns()
    assert facts_of(agents_root.certificate).validity.fault(time.time()) is None
    assert accepted(*await primary.leaf(), primary.roots_pem)
