"""Checks of the values with which intentions and gateways match requests.

Each function yields error messages, in which `where` names the field. The rules are stricter than Consul's,
because Envoy rejects a whole listener or route table for one wrong value.
"""

import re
from collections.abc import Iterator

from proconsul.domain.golang.regexp import RegexpError, check_for_envoy
from proconsul.domain.mesh.config_entries.headers import HEADER_NAME
from proconsul.domain.mesh.config_entries.intention_permissions import IntentionJWTRequirement
from proconsul.util.goquote import go_quote as quote

STRING_BYTES_MAX = 512
METHODS = ("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "CONNECT", "OPTIONS", "TRACE")
MATCHED_HEADER = re.compile(f":?{HEADER_NAME.pattern}")
"""A token of RFC 9110, or a pseudo-header of HTTP/2."""
_HOSTNAME = r"(?a)(\*\.)?([-\w]{1,63}\.)*[-\w]{1,63}"
_HOSTNAME_CHARS_MAX = 253


def jwt_problems(where: str, jwt: IntentionJWTRequirement | None) -> Iterator[str]:
    """Checks the form of a requirement, but not whether its providers exist."""
    for provider in (jwt and jwt.providers) or ():
        if not provider.name:
            yield f"{where}: JWT provider name is required"
        for claim in provider.verify_claims or ():
            if not claim.path or not all(claim.path):
                yield f"{where}: each of VerifyClaims needs a Path without empty parts"
            yield from string_problems(
                f"{where}: a claim", "".join((*(claim.path or ()), claim.value))
            )


def regex_problems(where: str, regex: str) -> Iterator[str]:
    """Checks the syntax and the size of an expression, unless it is empty."""
    if not regex:
        return
    yield from string_problems(where, regex)
    try:
        check_for_envoy(regex)
    except RegexpError as error:
        yield f"{where} must be a regular expression of RE2: {error}"


def string_problems(where: str, value: str) -> Iterator[str]:
    """Checks the length and the characters of a string."""
    if len(value.encode("utf-8", "replace")) > STRING_BYTES_MAX:
        yield f"{where} exceeds maximum length {STRING_BYTES_MAX}"
    if not value.isprintable():
        yield f"{where} must contain only printable characters"


def name_problems(where: str, name: str) -> Iterator[str]:
    """Checks the name of one entry or service."""
    if not name:
        yield f"{where} is required"
    if name == "*":
        yield f"{where} must not be a wildcard"
    yield from string_problems(where, name)


def hostname_problems(host: str) -> Iterator[str]:
    """Checks a host name of the Gateway API, which may begin with `*.`."""
    if "*" in host.removeprefix("*."):
        yield f"host {quote(host)} is not valid, a wildcard specifier is only allowed as the left-most label"
    if len(host) > _HOSTNAME_CHARS_MAX or not re.fullmatch(_HOSTNAME, host):
        yield f"host {quote(host)} must be a valid DNS hostname, in ASCII and without a port or a final dot"
