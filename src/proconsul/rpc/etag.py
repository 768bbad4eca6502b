"""Entity tags for reads, as with `If-None-Match` in HTTP (RFC 9110, section 13.1.2).

A tag is a digest of the method, the request with its token, and the whole response. "Not modified" therefore
means that the server would have sent the same bytes. No index is trusted, so this also holds after a restore,
a change of permissions, or an election.
"""

import hashlib
from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol, Self

from msgspec import Struct

from proconsul.domain.options import QueryOptions
from proconsul.rpc.table import Method
from proconsul.util.errors import ProconsulError

ETAG_BYTES = 16

# Larger reads get no tag. The digest of the largest response takes about a millisecond.
REQUEST_BYTES_MAX = 1 << 10
RESPONSE_BYTES_MAX = 512 << 10

NOT_MODIFIED = b""
"""The response to a conditional read whose tag is current. No msgpack value is empty."""

type Revalidated = bytes | ProconsulError | None
"""`NOT_MODIFIED`, the new response, the error of the read, or None if the read still has to be made."""


def etag_of(method: str, request: bytes, response: Sequence[bytes]) -> bytes:
    """Returns the tag of an encoded response, which is given in parts. It is empty for a large read."""
    if len(request) > REQUEST_BYTES_MAX or sum(map(len, response)) > RESPONSE_BYTES_MAX:
        return b""
    digest = hashlib.sha256(b"%b %d %b" % (method.encode(), len(request), request))
    for part in response:
        digest.update(part)
    return digest.digest()[:ETAG_BYTES]


class ConditionalBody(bytes):
    """An encoded read whose response may be `NOT_MODIFIED`.

    Servers forward bodies unchanged, so the tag travels along. It is dropped where the request is changed or
    goes to Consul, and the whole response comes back from there.
    """

    etag: bytes

    @classmethod
    def of(cls, body: bytes, etag: bytes) -> Self:
        """Returns `body` with a tag."""
        conditional = cls(body)
        conditional.etag = etag
        return conditional


class TaggedRead(Struct, frozen=True, gc=False):
    """An encoded read, and the tag of its last response."""

    method: Method
    datacenter: str
    body: bytes
    etag: bytes

    def is_confirmed_by(self, outcome: Revalidated) -> bool:
        """Returns True if the response is unchanged. Consul sends the whole of it even then."""
        return outcome == NOT_MODIFIED or (
            isinstance(outcome, bytes)
            and etag_of(self.method.name, self.body, [outcome]) == self.etag
        )


class ConditionalReader(Protocol):
    """Makes reads that neither block nor allow stale data. Use it only while no rate limit counts calls."""

    async def fetch[QueryT: QueryOptions, ResponseT](
        self, method: Method[QueryT, ResponseT], request: QueryT, body: bytes, /
    ) -> tuple[ResponseT, bytes]:
        """Returns the response and its tag, if any. `body` is `request` encoded. Raises `ProconsulError`."""
        ...

    def revalidate(self, read: TaggedRead, done: Callable[[Revalidated], None], /) -> None:
        """Repeats a read with the consistency that it asks for. Calls `done` once, now or later."""
        ...


async def report(
    read: Callable[[], Awaitable[bytes | None]], done: Callable[[Revalidated], None]
) -> None:
    """Calls `done` with the outcome of `read()`, or with None if that is cancelled."""
    try:
        response = await read()
    except ProconsulError as error:
        done(error)
    except BaseException:
        done(None)
        raise
    else:
        done(response)
