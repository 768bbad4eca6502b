"""The hosts that a web client finds in a certificate."""

from ipaddress import ip_address

from cryptography import x509

from proconsul.pki.certificates import load_certificate
from proconsul.pki.public_certificates import describe_certificate, dns_names
from tests.support.edge_samples import inline_certificate


def test_the_hosts_are_the_alternative_names_and_addresses() -> None:
    names = x509.SubjectAlternativeName(
        [
            x509.IPAddress(ip_address("192.0.2.1")),
            *map(x509.DNSName, ("b.test", "A.test", "a.test")),
        ]
    )
    pem = inline_certificate(None, names)["Certificate"]
    assert describe_certificate(pem).hosts == ("a.test", "b.test", "192.0.2.1")


def test_a_certificate_with_only_a_common_name_has_no_host() -> None:
    pem = inline_certificate(subject="CN=shop.a.test")["Certificate"]
    assert describe_certificate(pem).hosts == ()
    assert dns_names(load_certificate(pem)) == []
