"""TLS between servers.

These remedies apply to your own CA. With the managed CA, the report says how to enrol the server again.
"""

from proconsul.domain.diagnosis.findings import (
    Component,
    Severity,
    declared_in,
)
from proconsul.domain.diagnosis.route_cause import ProbeReach, RouteCause, Side
from proconsul.domain.federation.remedies import (
    investigate,
)

_ONE_CA = investigate(
    "all datacenters need certificates of one CA: compare `ca_file` and `cert_file` on both sides"
)

MISSING_NAME = RouteCause(
    "certificate-lacks-name",
    Component.CERTIFICATE,
    Severity.CRITICAL,
    "The server's certificate lacks a name that the connection needs.",
    investigate("issue that server a certificate with the name {name}"),
    reach=ProbeReach.SERVER,
)
UNKNOWN_AUTHORITY = RouteCause(
    "certificate-of-unknown-authority",
    Component.CERTIFICATE,
    Severity.CRITICAL,
    "We do not trust the CA of the other server's certificate.",
    _ONE_CA,
)
OUR_AUTHORITY_UNKNOWN = RouteCause(
    "our-certificate-of-unknown-authority",
    Component.CERTIFICATE,
    Severity.CRITICAL,
    "The other server does not trust the CA of our certificate.",
    _ONE_CA,
    side=Side.SOURCE,
)
UNLISTED = RouteCause(
    "machine-not-listed",
    Component.SERVERS,
    Severity.CRITICAL,
    "The server that responds is revoked, or `machines list` lacks its key.",
    investigate("stop that machine and its gateway, or enrol it again if it should belong"),
)
EXPIRED = RouteCause(
    "certificate-expired",
    Component.CERTIFICATE,
    Severity.CRITICAL,
    "The other server's certificate has expired, or a clock is wrong.",
    investigate("renew that server's certificate; if it is not expired, the clock here is wrong"),
)
NOT_YET_VALID = RouteCause(
    "certificate-not-yet-valid",
    Component.CLOCK,
    Severity.CRITICAL,
    "The other server's certificate is not yet valid by our clock.",
    investigate("the clock of one of the two hosts is wrong: compare them"),
    side=Side.BOTH,
)
OUR_CERTIFICATE_EXPIRED = RouteCause(
    "our-certificate-expired",
    Component.CERTIFICATE,
    Severity.CRITICAL,
    "Our certificate has expired by the other server's clock.",
    investigate("renew `cert_file` here, or correct the clock of the other host"),
    side=Side.SOURCE,
)
OUR_CERTIFICATE_REFUSED = RouteCause(
    "our-certificate-refused",
    Component.CERTIFICATE,
    Severity.CRITICAL,
    "The other server does not accept our certificate.",
    investigate(
        "check `cert_file` here: the other side wants a certificate of its CA, valid by its"
        " clock, and good for client authentication"
    ),
    side=Side.SOURCE,
)
NO_COMMON_PROTOCOL = RouteCause(
    "no-common-protocol",
    Component.SERVERS,
    Severity.CRITICAL,
    "The other server does not federate through gateways.",
    investigate(
        "the peer is not a server of a federation through mesh gateways: check its version,"
        " and set `connect.enable_mesh_gateway_wan_federation` there"
    ),
)
NOT_TLS = RouteCause(
    "not-tls",
    Component.GATEWAY,
    Severity.CRITICAL,
    "The address does not belong to a gateway.",
    investigate("check that a mesh gateway listens there"),
    side=Side.DIALED,
)

ALL = declared_in(globals())
