"""Which signer vouches for an agent's request or a machine's row, and what a signature covers."""

from contextlib import nullcontext
from copy import replace
from datetime import timedelta
from itertools import product

import pytest

from proconsul.domain.enrolment.agent_ca import AgentName, KnownSigner, SignedRequest, Trust
from proconsul.domain.enrolment.token_claims import ServiceSettings, TokenClaim
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.server_names import URI_PREFIX
from proconsul.pki import agent_ca, agent_proofs
from proconsul.pki.agent_listings import listed_by_branch, sign_listing, verify_signatures
from proconsul.pki.certificates import CertificateError, load_certificate, utc
from proconsul.pki.token_claims import sign_claim, verify_claim
from tests.support.trust_values import (
    NOW_NS,
    PRIMARY_SIGNER,
    SECONDARY_SIGNER,
    UNKNOWN_SIGNER,
    machine,
    record,
)
from tests.unit.pki.test_pki_refusals import certificate

KEY = agent_ca.new_key()
CHAIN = agent_ca.sign_agent(
    PRIMARY_SIGNER,
    AgentName("dc1", "a"),
    "consul",
    agent_ca.signing_request(KEY),
    utc(NOW_NS),
    3600,
)


def test_a_request_counts_under_the_signer_of_its_own_datacenter_unless_that_is_revoked() -> None:
    """Another datacenter can announce the same key, whether it is revoked there or not."""
    request = agent_proofs.sign_request(SignedRequest(), CHAIN + KEY)
    for is_revoked, other, is_other_revoked in product(
        (False, True), ("dc0", "dc2"), (False, True)
    ):
        own = replace(PRIMARY_SIGNER.public("dc1"), revoked=is_revoked)
        announced = replace(PRIMARY_SIGNER.public(other), revoked=is_other_revoked)
        trust = Trust((PRIMARY_SIGNER.root,)).with_signers(own, announced)
        assert agent_proofs.verify_request(request, trust)[1] == (None if is_revoked else own)


@pytest.mark.parametrize("path", ["dc1/server", "dc1/server/a/b"])
def test_the_uri_of_an_agent_has_exactly_a_datacenter_a_role_and_a_name(path: str) -> None:
    with pytest.raises(CertificateError, match="not an agent's"):
        agent_proofs.claims_of(certificate(uris=(URI_PREFIX + path,)))


def test_a_certificate_is_valid_from_its_first_second_and_not_in_its_last() -> None:
    leaf = load_certificate(CHAIN)
    second = timedelta(seconds=1)
    for valid, invalid in (
        (leaf.not_valid_before_utc, leaf.not_valid_before_utc - second),
        (leaf.not_valid_after_utc - second, leaf.not_valid_after_utc),
    ):
        agent_proofs.check_valid(CHAIN, valid)
        with pytest.raises(CertificateError, match="compare the clocks"):
            agent_proofs.check_valid(CHAIN, invalid)


def test_a_branch_lists_machines_only_with_the_signature_of_its_own_signer() -> None:
    known = record(Roles().with_branch("dc3"))
    own = sign_listing(SECONDARY_SIGNER, machine("own"))
    others = [
        machine("unsigned"),
        sign_listing(UNKNOWN_SIGNER, machine("unknown")),
        sign_listing(PRIMARY_SIGNER, machine("primary")),
    ]
    assert listed_by_branch(known, Membership.of(own, *others), "dc3") == Membership.of(own)


def test_a_signer_without_a_key_id_does_not_vouch_for_unsigned_rows() -> None:
    known = record(Trust(signers=(KnownSigner("dc3", "", PRIMARY_SIGNER.root.key_id),)))
    assert not verify_signatures(known, Membership.of(machine("unsigned")), None).machines


@pytest.mark.parametrize("protocol", ["", "http"])
def test_a_claim_is_valid_without_its_service_only_if_that_had_no_options(protocol: str) -> None:
    claim = sign_claim(TokenClaim(service=ServiceSettings("web", protocol=protocol)), CHAIN, KEY)
    assert verify_claim(claim).name.node == "a"
    with pytest.raises(CertificateError, match="not signed") if protocol else nullcontext():
        verify_claim(replace(claim, service=None))
