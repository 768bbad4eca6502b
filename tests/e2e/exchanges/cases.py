"""Generates exchanges in which every possible pair of values occurs (a covering array)."""

import itertools
import random
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from tests.e2e.exchanges.topology import EDGE, PATHS, SECURE_EDGE

PROTOCOLS = {
    "HTTP/1.1": "http",
    "HTTP/1.0": "http",
    "WebSocket": "http",
    "HTTP/2 to HTTP/1": "http",
    "HTTP/2": "http2",
    "gRPC": "grpc",
    "TCP": "tcp",
}
"""What the caller speaks, and the protocol of its service."""
TARGETS = {
    "plain": "/shop/cart",
    "escaped slashes": "/repos/team%2Fshop/a%5cb",
    "repeated slashes": "//fetch/https://example.com//",
    "dots": "/a/./b/../c/%2e%2E/d",
    "escapes": "/%7Euser/%41/%c3%A4/%20/%25/100%",
    "parameters": "/Cart;jsessionid=1/Item;v=2/",
    "punctuation": "/a\\b/{c}|[d]^`\"<>'()*!$,=@:",
    "query": "/find?q=a+b%20c&&path=/../%2F&ids[]=1&json={}?",
    "UTF-8": "/bücher?q=é",
    "long": "/" + "segment/" * 1000,
}
HEADERS = {
    "plain": [],
    "underscores": [("api_key", "1"), ("request_id", "2"), ("api-key", "3")],
    "capitals": [("SOAPAction", "Buy"), ("x-lower", "A"), ("X-UPPER", "b"), ("ETag", '"1"')],
    "repeated": [("X-Tag", "b"), ("X-Tag", "a"), ("Set-Cookie", "a=1"), ("Set-Cookie", "b=2")],
    "odd values": [("X-Empty", ""), ("X-Name", "Jürgen"), ("X.Dot!", 'a,  "b"\t%REQ(c)%')],
    "large": [("Cookie", "session=" + "x" * 40_000)],
    "many": [(f"X-Field-{number}", "1") for number in range(300)],
    "own server": [("Server", "shop/1.0"), ("Date", "Tue, 15 Nov 1994 08:12:31 GMT")],
    "offer of TLS": [("Upgrade", "TLS/1.2"), ("Connection", "Upgrade")],
    "offer of h2c": [("Upgrade", "h2c"), ("Connection", "Upgrade")],
    "expectation": [("Expect", "100-continue")],
    "no host": [],
}
"""The request has them. The response has them too, unless they are `OF_REQUESTS`."""
OF_REQUESTS = ("offer of TLS", "offer of h2c", "expectation")
SIZES = {"1 kB": 1000, "empty": 0, "100 kB": 100_000, "1 MB": 1_000_000, "20 MB": 20_000_000}
"""Of the response's body, and of the request's if its method has one."""


class Exchange(NamedTuple):
    """One call. The defaults are compatible with most other values."""

    path: str = "sidecars"
    protocol: str = "HTTP/1.1"
    method: str = "POST"
    target: str = "plain"
    headers: str = "plain"
    status: str = "200 OK"
    size: str = "1 kB"
    framing: str = "length"
    pace: str = "at once"
    reader: str = "fast"
    ending: str = "caller closes"
    filters: str = "none"

    def __str__(self) -> str:
        unusual = (
            f"{name}={value!r}"
            for name, value in self._asdict().items()
            if value != self._field_defaults[name]
        )
        return f"Exchange({', '.join(unusual)})"

    @property
    def service(self) -> str:
        return PROTOCOLS[self.protocol] + ("" if self.filters == "none" else "-filtered")

    @property
    def is_http2(self) -> bool:
        return self.protocol.startswith(("HTTP/2", "gRPC"))

    @property
    def is_raw(self) -> bool:
        """True if the bodies are a stream of bytes without framing."""
        return self.protocol in ("TCP", "WebSocket")

    @property
    def is_at_edge(self) -> bool:
        return self.path in (EDGE, SECURE_EDGE)

    @property
    def request_bytes(self) -> int:
        return 0 if self.method in ("GET", "HEAD") else SIZES[self.size]

    @property
    def response_bytes(self) -> int:
        return 0 if self.method == "HEAD" else SIZES[self.size]


type Dimensions = Mapping[str, Sequence[str]]
SHORT: Dimensions = {
    "path": PATHS,
    "protocol": tuple(PROTOCOLS),
    "method": ("POST", "GET", "HEAD", "DELETE", "PROPFIND", "BAN"),
    "target": tuple(TARGETS),
    "headers": tuple(HEADERS),
    "status": ("200 OK", "302 Moved Elsewhere", "503 Try Later"),
    "size": tuple(SIZES),
    "framing": ("length", "streamed"),
    "pace": ("at once", "in turns"),
    "reader": ("fast", "pausing"),
    "ending": (
        "caller closes",
        "caller announces",
        "application closes",
        "caller aborts",
        "application aborts",
        "early response",
    ),
    "filters": ("none", "rules", "whole bodies"),
}
"""A caller announces the end by `Connection: close`, or by closing its half of a TCP connection."""
LONG: Dimensions = {
    "path": PATHS,
    "protocol": tuple(PROTOCOLS),
    "size": ("100 kB", "20 MB"),
    "framing": SHORT["framing"],
    "pace": ("at once", "late response", "silence", "slow response", "slow request"),
    "reader": ("fast", "slow"),
    "ending": SHORT["ending"][:3],
    "filters": SHORT["filters"],
}


def is_possible(case: Exchange) -> bool:
    """Returns False if the protocol cannot express the case, or the documentation excludes it."""
    is_partial = case.ending.endswith("aborts") or case.pace == "in turns"
    is_early = case.ending == "early response"
    is_plain_call = (case.method, case.status, case.framing) == ("POST", "200 OK", "length")
    has_no_http = (case.target, case.headers, case.filters) == ("plain", "plain", "none")
    is_half_closed = case.protocol == "TCP" and case.ending == "caller announces"
    is_closed_unread = case.ending == "application closes" and case.reader != "fast"
    conflicts = (
        case.protocol == "TCP" and not has_no_http,
        (case.is_raw or case.protocol == "gRPC") and not is_plain_call,
        case.headers in OF_REQUESTS and case.protocol != "HTTP/1.1",
        case.headers == "no host" and case.protocol != "HTTP/1.0",
        (is_early or case.headers == "expectation") and (case.is_raw or not case.request_bytes),
        case.target == "UTF-8" and PROTOCOLS[case.protocol] == "http",  # Envoy refuses it.
        is_early and case.size == "20 MB",
        case.protocol == "WebSocket" and case.size == "20 MB" and is_closed_unread,
        is_partial and not case.response_bytes,
        case.ending == "caller announces" and case.protocol not in ("TCP", "HTTP/1.1"),
        is_half_closed and case.path == SECURE_EDGE,  # asyncio cannot close half of TLS.
        # A script gets at most 1 MiB, and waits for the end of each body.
        case.filters == "whole bodies"
        and (case.size == "20 MB" or case.is_raw or is_partial or is_early),
        # The edge then sees minutes of silence.
        case.filters == "whole bodies" and case.is_at_edge and case.pace == "slow response",
    )
    return not any(conflicts)


def covering_array(dimensions: Dimensions, seed: int) -> list[Exchange]:
    """Starts each case from a pair that is still missing, and then adds as many others as it can."""
    rng = random.Random(seed)
    values = [(name, value) for name, own in dimensions.items() for value in own]
    pairs = [pair for pair in itertools.combinations(values, 2) if pair[0][0] != pair[1][0]]
    rng.shuffle(pairs)
    missing = set(pairs)
    first = Exchange(**{name: own[0] for name, own in dimensions.items()})

    def covered_by(case: Exchange) -> set[tuple[tuple[str, str], tuple[str, str]]]:
        own = [(name, getattr(case, name)) for name in dimensions]
        return missing.intersection(itertools.combinations(own, 2))

    chosen = []
    for pair in pairs:
        fixed = dict(pair)
        starts = (first._replace(**{"protocol": name} | fixed) for name in dimensions["protocol"])
        if pair not in missing or (case := next(filter(is_possible, starts), None)) is None:
            continue
        for name in rng.sample(sorted(dimensions.keys() - fixed), len(dimensions) - 2):
            options = [case._replace(**{name: value}) for value in dimensions[name]]
            rng.shuffle(options)
            case = max(filter(is_possible, options), key=lambda option: len(covered_by(option)))
        missing -= covered_by(case)
        chosen.append(case)
    return chosen
