"""Certificates of a branch or a peer that have further identities beside a permitted one."""

from collections.abc import Iterator
from itertools import product
from typing import NamedTuple


class CertificateNames(NamedTuple):
    uris: tuple[str, ...]
    dns: tuple[str, ...] = ()
    subject: str = "leaf"


def honest_names(own: str) -> list[CertificateNames]:
    """Ingress gateways have host names."""
    return [CertificateNames((own,)), CertificateNames((own,), ("*.ingress.consul", "example.com"))]


def forged_names(own: str, *stolen: str) -> Iterator[CertificateNames]:
    """Yields all other lists of up to three of these URIs, and the stolen ones in other places."""
    for count in (1, 2, 3):
        lists = product((own, *stolen), repeat=count)
        yield from (CertificateNames(uris) for uris in lists if uris != (own,))
    yield CertificateNames((), (own,))
    for other in ("", "payments", own.replace("till", "scanner")):
        yield CertificateNames((own, other))
        yield CertificateNames((other, own))
    for other in stolen:
        yield CertificateNames((*[own] * 50, other))
        for separator in (",", ";URI=", "\0", "\n", "?", "#", "/../"):
            yield CertificateNames((own + separator + other,))
            yield CertificateNames((other + separator + own,))
    for other in (*stolen, "a/svc/payments"):
        yield CertificateNames((own,), (other,))
        yield CertificateNames((own,), ("example.com", f"a\0{other}"))
        yield CertificateNames((own,), subject=other)
