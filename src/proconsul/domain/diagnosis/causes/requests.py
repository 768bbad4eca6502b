"""Gaps in reports.

These say why a report about several datacenters or servers lacks a part.
"""

from collections.abc import Iterable

from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.diagnosis.findings import (
    Cause,
    Component,
    Severity,
)
from proconsul.domain.federation.remedies import (
    investigate,
)

_COMPARE_NAME = investigate(
    "compare the name with `proconsul members -wan`, and start servers that have failed"
)

PENDING = Cause(
    "pending",
    Component.DATACENTER,
    Severity.UNKNOWN,
    "The datacenter has been asked, and has not answered yet.",
    (),
)
USE_SAME_VERSION = investigate("run the same version of proconsul there and on this agent")

DENIED = Cause(
    "missing-rights",
    Component.ACL,
    Severity.UNKNOWN,
    "A server refuses the token.",
    investigate('use a global token that has operator = "read" there'),
)
SILENT = Cause(
    "no-answer",
    Component.DATACENTER,
    Severity.CRITICAL,
    "A server or a datacenter does not respond.",
    investigate("`proconsul mesh why dc:{home} dc:{datacenter}` shows the hop that fails"),
    follows_from=routes.CUTS,
)
CANNOT_PROBE = Cause(
    "cannot-probe",
    Component.SERVERS,
    Severity.UNKNOWN,
    "The server runs Consul or another version of proconsul, and cannot make the report.",
    investigate("look at it from a server of proconsul, or migrate it"),
)
NO_SUCH_SERVER = Cause(
    "unknown-server",
    Component.SERVERS,
    Severity.CRITICAL,
    "No running server has that name.",
    _COMPARE_NAME,
)
NO_SUCH_DATACENTER = Cause(
    "no-such-datacenter",
    Component.DATACENTER,
    Severity.CRITICAL,
    "The server that was asked knows no running server of that datacenter.",
    _COMPARE_NAME,
    reported_as="unknown-datacenter",
)
LISTING_DENIED = Cause(
    "listing-denied",
    Component.ACL,
    Severity.UNKNOWN,
    "The token may not read a list in that datacenter.",
    investigate("use a global token that has the permissions in this datacenter"),
    reported_as="denied",
)
LISTING_FILTERED = Cause(
    "listing-filtered",
    Component.ACL,
    Severity.UNKNOWN,
    "The report has only the part that the token may see.",
    investigate("the token needs {rule}"),
    reported_as="denied",
)
LISTING_UNSUPPORTED = Cause(
    "listing-unsupported",
    Component.SERVERS,
    Severity.UNKNOWN,
    "The servers do not know the request for a list.",
    investigate("this needs servers of proconsul. Those of Consul do not know the RPC"),
    reported_as="unsupported",
)
LISTING_FAILS = Cause(
    "listing-fails",
    Component.DATACENTER,
    Severity.UNKNOWN,
    "The request for a list has failed.",
    investigate("`proconsul federation status` explains connections that fail"),
    reported_as="unreachable",
)
NOT_ASKED = Cause(
    "not-asked",
    Component.DATACENTER,
    Severity.UNKNOWN,
    "A branch cannot see the services, servers and gateways of other datacenters.",
    investigate("repeat this command in the primary datacenter"),
    reported_as="incomplete",
)
ROUTE_UNKNOWN = Cause(
    "route-unknown",
    Component.CONFIGURATION,
    Severity.UNKNOWN,
    "The route of a call cannot be computed.",
    investigate("`proconsul mesh why` explains a single call"),
    reported_as="incomplete",
)
CENSUS_UNSUPPORTED = Cause(
    "census-unsupported",
    Component.AGENT,
    Severity.UNKNOWN,
    "Some agents run Consul, which reports no certificates.",
    investigate("look at their cert_file"),
    reported_as="unsupported",
)
CENSUS_INCOMPLETE = Cause(
    "census-incomplete",
    Component.AGENT,
    Severity.UNKNOWN,
    "Some agents did not report all their certificates.",
    investigate("see whether `proconsul members` shows them alive"),
    reported_as="incomplete",
)


def hide_something(codes: Iterable[str]) -> bool:
    """Returns True if the causes of a list's gaps say that the token may not read all of it."""
    return any(code in (LISTING_DENIED.code, LISTING_FILTERED.code) for code in codes)
