"""The mesh's root is replaced at half of its life, by a leader that has no reason to doubt its clock."""

import asyncio
import time
from contextlib import suppress
from copy import replace
from types import SimpleNamespace
from typing import Any

import pytest

from proconsul.compat.releases import CONSUL_1_8
from proconsul.enrolment.agent_ca import expiry
from proconsul.mesh.ca.provider import cross_signed
from proconsul.mesh.ca.renewal import RootRenewal, root_warnings
from proconsul.pki import agent_ca
from proconsul.pki.certificates import CertificateError, facts_of, utc
from tests.support.authority_support import CLUSTER, Datacenter, accepted, made_primary

pytestmark = pytest.mark.virtual_time(deadline_s=86400)

YEAR_S = 365 * 86400


async def _pass_hours(primary: Datacenter, renewal: RootRenewal, hours: int) -> None:
    for _ in range(hours):
        await asyncio.sleep(3600)
        primary.now_ns += 3600 * 10**9
        await renewal.renew()


async def _lead_at(primary: Datacenter, years: float, hours: int = 4) -> None:
    """Starts a leader so many years later."""
    primary.now_ns += int(years * YEAR_S) * 10**9
    await _pass_hours(primary, RootRenewal(primary.ca), hours)


def _warnings(primary: Datacenter) -> str:
    return " ".join(finding.reason for finding in root_warnings(primary.ca))


@pytest.mark.parametrize("years", [-100, -11, 6, 11, 70])
async def test_a_jump_keeps_the_root_and_its_key(years: int) -> None:
    primary = await made_primary()
    before = primary.root_ids, primary.ca.signer()
    renewal = RootRenewal(primary.ca)
    await _pass_hours(primary, renewal, 4)
    primary.now_ns += years * YEAR_S * 10**9
    await _pass_hours(primary, renewal, 8)
    assert (primary.root_ids, primary.ca.signer()) == before


@pytest.mark.parametrize("years", [-100, -11, 4.9, 11, 70])
async def test_a_start_before_half_of_the_life_or_after_its_end_keeps_the_root(years: int) -> None:
    primary = await made_primary()
    before = primary.root_ids, primary.ca.signer()
    await _lead_at(primary, years)
    assert (primary.root_ids, primary.ca.signer()) == before


@pytest.mark.parametrize("has_given_key", [False, True])
async def test_a_root_is_replaced_once_and_cross_signed(has_given_key: bool) -> None:
    primary = await made_primary()
    if has_given_key:  # as after `connect ca rotate`
        await primary.rotate()
    await primary.ca.set_config(replace(primary.ca.config, force_without_cross_signing=True))
    old = primary.ca.active_root()
    old_key = primary.ca.signer().private_key
    await _lead_at(primary, 5.1, hours=2)
    assert primary.ca.active_root() == old
    count = len(primary.root_ids)
    await _lead_at(primary, 0, hours=8)
    assert len(primary.root_ids) == count + 1
    assert cross_signed(primary.ca.active_root())
    assert (primary.ca.signer().private_key == old_key) == has_given_key
    assert len(primary.store.connect.signing_states()) == 1


@pytest.mark.parametrize("writes", range(7))
async def test_the_next_leader_completes_a_rotation_after_a_crash(writes: int) -> None:
    primary = await made_primary()
    apply = primary.apply
    last_index = primary.index + writes

    async def crashing(*args: Any) -> Any:
        if primary.index == last_index:
            raise TimeoutError
        return await apply(*args)

    primary.apply = crashing
    with suppress(TimeoutError):
        await _lead_at(primary, 5.1)
    primary.apply = apply
    await primary.ca.initialize_primary()
    await _lead_at(primary, 0)
    assert len(primary.root_ids) == 2
    assert primary.ca.signer().root_cert == primary.ca.active_root().root_cert
    assert len(primary.store.connect.signing_states()) == 1


async def test_an_expired_root_signs_nothing_and_is_replaced_if_the_leader_saw_its_end() -> None:
    primary = await made_primary()
    root = primary.ca.active_root()
    primary.now_ns += (10 * YEAR_S - 3000) * 10**9
    renewal = RootRenewal(primary.ca)
    await _pass_hours(primary, renewal, 1)
    with pytest.raises(CertificateError, match="has expired"):
        await primary.leaf()
    await _pass_hours(primary, renewal, 2)
    assert primary.ca.active_root() != root


async def test_the_operators_root_stays_and_is_reported_a_year_ahead() -> None:
    made = (await made_primary()).ca.signer()
    primary = await made_primary(RootCert=made.root_cert, PrivateKey=made.private_key)
    await _lead_at(primary, 8.9)
    assert not _warnings(primary)
    await _lead_at(primary, 0.2)
    assert "it is your own" in _warnings(primary)
    await _lead_at(primary, 0.85)
    assert len(primary.root_ids) == 1


async def test_the_operators_ca_for_agents_is_reported_a_year_ahead() -> None:
    primary = await made_primary()
    tls = SimpleNamespace(authority_pems=(primary.roots_pem,))
    primary.now_ns += int(8.9 * YEAR_S) * 10**9
    assert not expiry.root_warnings(primary, tls)
    primary.now_ns += int(0.2 * YEAR_S) * 10**9
    (finding,) = expiry.root_warnings(primary, tls)
    assert "it is your own" in finding.reason
    await _lead_at(primary, 0)
    tls.authority_pems += (primary.ca.active_root().root_cert,)  # A successor ends the warning.
    assert not expiry.root_warnings(primary, tls)


async def test_beside_consul_a_root_is_reported_a_year_ahead_and_replaced_in_its_last_month() -> (
    None
):
    primary = await made_primary()
    primary.run_beside(CONSUL_1_8)
    await _lead_at(primary, 9.1)
    assert len(primary.root_ids) == 1
    assert "servers of Consul" in _warnings(primary)
    await _lead_at(primary, 0.85)
    assert len(primary.root_ids) == 2


@pytest.mark.parametrize("year", [1970, 2090])
async def test_a_root_from_a_wrong_clock_is_valid_after_the_correction(year: int) -> None:
    primary = Datacenter("dc1", ClusterID=CLUSTER)
    primary.now_ns = (year - 1970) * YEAR_S * 10**9
    await primary.ca.initialize_primary()
    agents_root = agent_ca.create_root(1, utc(primary.now_ns))
    primary.now_ns = time.time_ns()
    assert facts_of(agents_root.certificate).validity.fault(time.time()) is None
    assert accepted(*await primary.leaf(), primary.roots_pem)
