"""Changes of HTTP headers, in routers, splitters and ingress gateways.

The rules are stricter than Consul's. For one wrong name or variable, Envoy rejects all routes of a listener.
"""

import re
from collections.abc import Iterator

from msgspec import UNSET

from proconsul.domain.base import GoStruct
from proconsul.domain.fields import Later, Tag
from proconsul.util.goquote import go_quote as quote

HEADER_NAME = re.compile(r"[-!#$%&'*+.^_`|~0-9A-Za-z]{1,256}")
"""A token of RFC 9110."""

# Envoy's limits.
HEADERS_MAX = 1000
_VALUE_BYTES_MAX = 16384

_VARIABLE = re.compile(
    r"""%(
        | (DOWNSTREAM_(DIRECT_REMOTE|REMOTE|LOCAL)|UPSTREAM_(REMOTE|LOCAL))_(ADDRESS(_WITHOUT_PORT)?|PORT)
        | DOWNSTREAM_(LOCAL|PEER)_(URI_SAN|DNS_SAN|IP_SAN|SUBJECT)
        | DOWNSTREAM_PEER_(ISSUER|SERIAL|FINGERPRINT_(1|256)|CERT(_V_(START|END))?)
        | (DOWN|UP)STREAM_TLS_(CIPHER|VERSION|SESSION_ID)
        | UPSTREAM_(HOST|CLUSTER|PROTOCOL|REQUEST_ATTEMPT_COUNT)
        | RESPONSE_(CODE(_DETAILS)?|FLAGS) | ((REQUEST|RESPONSE)_)?DURATION | BYTES_(RECEIVED|SENT)
        | HOSTNAME | PROTOCOL | REQUESTED_SERVER_NAME | (CONNECTION|STREAM|TRACE|UNIQUE)_ID
        | START_TIME(\(([-\w\ :./,+]|%(E?\d)?[YmdHMSsfzZTFab])*\))?
        | (REQ|RESP)\(:?[-\w]+(\?:?[-\w]+)?\)(:\d{1,4})?
    )%""",
    re.VERBOSE | re.ASCII,
)
"""`%%`, or a variable of Envoy that describes the call. Others, such as `%ENVIRONMENT(NAME)%`, would let the
owner of a service read the secrets of its callers' proxies."""


class HTTPHeaderModifiers(GoStruct, frozen=True, gc=False):
    """`add` keeps the values that a header has, and `set` replaces them."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    add: dict[str, str] | None = None
    set: dict[str, str] | None = None
    remove: list[str] | None = None

    def problems(self) -> Iterator[str]:
        """Yields the reasons why these changes must not reach Envoy."""
        values = [*(self.add or {}).items(), *(self.set or {}).items()]
        if len(values) > HEADERS_MAX:
            yield f"at most {HEADERS_MAX} headers can be added or set"
        for name in (*dict(values), *(self.remove or ())):
            if not HEADER_NAME.fullmatch(name) or name.lower() == "host":
                yield f"{quote(name[:64])} is not the name of a header that Envoy can change"
        for name, value in values:
            if not value.isprintable() or len(value.encode()) > _VALUE_BYTES_MAX:
                yield f"the value of {name} must be printable and at most {_VALUE_BYTES_MAX} bytes long"
            elif "%" in _VARIABLE.sub("", value):
                yield f"the value of {name} has an unsupported variable: write %% for a percent sign"


class HeaderChanges(GoStruct, frozen=True, gc=False, kw_only=True):
    """The fields that routes, splits and the services of ingress gateways have in common."""

    request_headers: Later[HTTPHeaderModifiers] = UNSET
    response_headers: Later[HTTPHeaderModifiers] = UNSET

    @property
    def changes_headers(self) -> bool:
        """False for empty modifiers, which Terraform sends."""
        both = (self.request_headers, self.response_headers)
        return any(headers.add or headers.set or headers.remove for headers in both if headers)

    def header_problems(self, where: str) -> Iterator[str]:
        """Yields the problems of both directions. `where` names the route, split or service."""
        for key, headers in (
            ("Request", self.request_headers),
            ("Response", self.response_headers),
        ):
            for problem in headers.problems() if headers else ():
                yield f"{where} {key}Headers: {problem}"


def merge_headers(
    outer: Later[HTTPHeaderModifiers], inner: Later[HTTPHeaderModifiers]
) -> Later[HTTPHeaderModifiers]:
    """Returns the changes of both. For the same header, `inner` wins."""
    if not outer or not inner:
        return outer or inner
    return HTTPHeaderModifiers(
        add=(outer.add or {}) | (inner.add or {}),
        set=(outer.set or {}) | (inner.set or {}),
        remove=sorted({*(outer.remove or ()), *(inner.remove or ())}),
    )
