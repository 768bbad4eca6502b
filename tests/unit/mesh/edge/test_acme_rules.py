"""Which `acme-certificate` entries and which certificates are accepted, and when orders are due."""

from copy import replace

import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from proconsul.domain.branch_config.entries import entry_for
from proconsul.domain.mesh.config_entries.acme_certificate import LETS_ENCRYPT, AcmeIssuance
from proconsul.domain.mesh.config_entries.entry import InvalidEntryError
from proconsul.domain.mesh.edge.issued import issued_entry
from proconsul.mesh.edge.acme import schedule
from proconsul.mesh.edge.acme.chains import checked_chain
from proconsul.mesh.edge.acme.schedule import OrderError
from proconsul.pki.agent_ca import new_key
from proconsul.pki.certificates import CertificateError
from tests.unit.mesh.edge.acme_support import DAY_S, acme_entry, self_signed

NOW = 1_800_000_000
KEY = new_key()
CHAIN = self_signed(KEY, begins_s=NOW)
HELD = issued_entry(acme_entry(), CHAIN, KEY)
INVALID = {
    "is a wildcard": {"Hostnames": ["*.shop.test"]},
    '1" is an IP address': {"Hostnames": ["192.0.2.1"]},
    'a" is an IP address': {"Hostnames": ["2001:db8::a"]},
    "omit the scheme": {"Hostnames": ["https://shop.test"]},
    "Punycode": {"Hostnames": ["bücher.test"]},
    "from 1 to 100 names": {"Hostnames": []},
    "must be an https": {"Directory": "http://ca.invalid/"},
    "without credentials": {"Directory": "https://user:secret@ca.invalid/"},
    "Name ": {"Name": "a\nb"},
    "one address": {"Email": "a@shop.test,b@shop.test"},
    "CABundle must be certificates": {"CABundle": CHAIN + KEY},
    "AgreeToTerms must be true": {"AgreeToTerms": False},
}
UNUSABLE = {
    "not a chain": "<html>",
    "certificates in PEM": CHAIN + new_key(),
    "another key": self_signed(new_key(), begins_s=NOW),
    "other hostnames": self_signed(KEY, ["bank.test"], begins_s=NOW),
    "not yet valid": self_signed(KEY, begins_s=NOW + 3600),
    "already due": self_signed(KEY, begins_s=NOW - 61 * DAY_S),
    "not for TLS servers": self_signed(KEY, begins_s=NOW, usage=ExtendedKeyUsageOID.CLIENT_AUTH),
    "OCSP stapling": self_signed(
        KEY, begins_s=NOW, extensions=[x509.TLSFeature([x509.TLSFeatureType.status_request])]
    ),
    "not signed by the next": CHAIN + self_signed(new_key()),
}


def _failed(retry_after_s: float = 0) -> AcmeIssuance:
    begun = schedule.begin(AcmeIssuance("thumbprint"), 30, NOW)
    return schedule.fail(begun, OrderError("refused", retry_after_s), 30, NOW)


@pytest.mark.parametrize("message", INVALID)
def test_an_entry_that_cannot_work_is_refused(message: str) -> None:
    with pytest.raises(InvalidEntryError, match=message):
        acme_entry(**INVALID[message]).validate()


def test_hostnames_are_normalised_and_the_default_is_lets_encrypt() -> None:
    entry = acme_entry(Hostnames=["B.test.", "a.test", "b.test"], Directory="")
    entry.validate()
    assert (entry.hostnames, entry.directory) == (["a.test", "b.test"], LETS_ENCRYPT)


@pytest.mark.parametrize("message", UNUSABLE)
def test_an_unusable_certificate_is_discarded(message: str) -> None:
    assert checked_chain(f"a comment\n{CHAIN}", acme_entry(), KEY, NOW) == CHAIN
    with pytest.raises(CertificateError, match=message):
        checked_chain(UNUSABLE[message], acme_entry(), KEY, NOW)


def test_no_branch_gets_the_key_even_if_the_order_is_shared_with_it() -> None:
    shared = acme_entry(Meta={"branches": "*"})
    assert entry_for(shared, "shop7") == shared
    assert entry_for(issued_entry(shared, CHAIN, KEY), "shop7") is None


@pytest.mark.parametrize(
    ("change", "days"),
    [
        ({}, 60),
        ({"Email": "ops@shop.test"}, 0),
        ({"Hostnames": ["shop.test", "www.shop.test"]}, 0),
        ({"Directory": "https://other.invalid/"}, 0),
    ],
)
def test_an_order_is_due_after_two_thirds_or_a_change(change: dict[str, object], days: int) -> None:
    issuance = schedule.observe(acme_entry(**change), HELD, "thumbprint", NOW)
    assert schedule.due_in_s(issuance, NOW) == days * DAY_S


@pytest.mark.parametrize("lifetime_days", [6, 45, 90])
def test_failing_renewals_go_on_but_never_exceed_five_in_an_hour(lifetime_days: int) -> None:
    chain = self_signed(KEY, begins_s=NOW, lifetime_s=lifetime_days * DAY_S)
    entry = acme_entry()
    held = issued_entry(entry, chain, KEY)
    now = NOW
    orders = []
    while now < NOW + lifetime_days * DAY_S:
        issuance = schedule.observe(entry, held, "thumbprint", now)
        now += schedule.due_in_s(issuance, now)
        orders.append(now)
        # Each leader fails during its order, so that only the beginning is recorded.
        begun = schedule.begin(issuance, schedule.backoff_s(issuance.attempts, held), now)
        entry = replace(entry, issuance=begun)
    assert len(orders) > 10
    assert all(sixth - first > 3600 for first, sixth in zip(orders, orders[5:], strict=False))


@pytest.mark.parametrize(("demanded_s", "wait_s"), [(0, 0), (600, 600), (1e99, 7 * DAY_S)])
def test_writing_again_ends_the_backoff_but_not_the_cas_pause(
    demanded_s: float, wait_s: int
) -> None:
    stored = replace(acme_entry(), issuance=_failed(demanded_s))
    assert schedule.due_in_s(stored.issuance, NOW) == max(30, wait_s)
    assert schedule.due_in_s(acme_entry().replacing(stored).issuance, NOW) == wait_s


def test_a_backoff_from_a_clock_that_was_far_ahead_is_ignored() -> None:
    assert schedule.due_in_s(_failed(), NOW - 365 * DAY_S) == 0
