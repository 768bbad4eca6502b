"""Delta encoding of the lists that secondaries replicate, as RFC 3229 has it for HTTP.

A request names the digest of the previous response in `delta_base`. A server that remembers that response
replaces the unchanged chunks by references to it. The caller restores the exact bytes and checks their
digest, so it still compares complete lists. Consul ignores the field, and responds as usual. Config entries,
intentions and ACLs need this only where `federation.sync` cannot run.

The lists of gateways and of the CA's roots always travel this way. A server that does not know the previous
response sends the whole list, and a branch can refer only to responses that it has received. The primary
still computes each list for each secondary.

See docs/design/gossip.md.
"""

import asyncio
import re
from array import array
from collections import OrderedDict
from collections.abc import Callable, Hashable
from functools import partial
from hashlib import sha256
from itertools import accumulate, pairwise
from typing import Any, NamedTuple

from msgspec import MsgspecError, msgpack
from msgspec.structs import replace

from proconsul.rpc.hooks import CallHooks, Send
from proconsul.rpc.methods import METHODS
from proconsul.runtime.sweeper import Sweeper
from proconsul.runtime.workers import compute
from proconsul.util.errors import WireError

# Shorter and longer responses are always sent in full.
RESPONSE_BYTES_MIN = 512
RESPONSE_BYTES_MAX = 8 << 20

INLINE_BYTES_MAX = 256 << 10
"""Longer responses are compared on a thread."""
CHUNK_BYTES_MIN = 64
CACHE_BYTES_MAX = 16 << 20
"""The limit for the signatures that a server remembers."""
UNUSED_S = 3600.0
"""How long a signature is kept. An idle caller gets the same response at least every ten minutes."""

_BOUNDARY = re.compile(rb"ModifyIndex|-----BEGIN")
"""Each row or certificate has one of these, so an insertion moves no other boundary."""
_ARRAY_OF_TWO = b"\x92"
"""The first byte of a delta. A full response is a map."""
_Part = bytes | tuple[int, int]
"""New bytes, or the start and the end of a range of the base."""


class _Signature(NamedTuple):
    """The hash and the length of each chunk of a response. It does not contain the response's secrets."""

    hashes: array[int]
    lengths: array[int]

    @property
    def size(self) -> int:
        """The approximate memory in bytes."""
        return 512 + 12 * len(self.hashes)


class DeltaEncoder:
    """The responding side. It remembers the signatures of its latest responses."""

    def __init__(self) -> None:
        self._signatures: OrderedDict[tuple[str, str], _Signature] = OrderedDict()
        self._sent_at: dict[tuple[str, str], float] = {}
        self._sweeper = Sweeper(self._evict)
        self._size = 0

    async def encode(self, response: list[bytes], base: str, branch: str) -> list[bytes]:
        """Returns a delta against the response with the digest `base`, or else `response` itself.

        A branch can refer only to its own responses, so that it cannot test guesses about others.
        """
        size = sum(map(len, response))
        if not RESPONSE_BYTES_MIN <= size <= RESPONSE_BYTES_MAX:
            return response
        known = self._signatures.get((branch, base))
        digest, signature, parts = await _by_size(size, partial(_compare, response, known))
        self._remember((branch, digest), signature)
        return [msgpack.encode((digest, parts))] if known else response

    def _remember(self, key: tuple[str, str], signature: _Signature) -> None:
        if self._signatures.pop(key, None) is None:
            self._size += signature.size
        self._signatures[key] = signature
        self._sent_at[key] = asyncio.get_running_loop().time()
        self._evict()

    def _evict(self) -> None:
        oldest = asyncio.get_running_loop().time() - UNUSED_S
        while self._signatures:
            key = next(iter(self._signatures))
            if self._size <= CACHE_BYTES_MAX and self._sent_at[key] > oldest:
                self._sweeper.schedule()
                return
            self._size -= self._signatures.pop(key).size
            del self._sent_at[key]


class DeltaDecoder:
    """The calling side. It keeps the last response for each method and list of kinds."""

    def __init__(self) -> None:
        self._bases: dict[Hashable, tuple[str, bytes]] = {}

    async def call(self, method: str, request: Any, send: Send) -> bytes:
        """Returns the full body of the response to `send(request)`.

        Raises `WireError` for a wrong delta. The next call then gets a full response.
        """
        key = method, *(getattr(request, "kinds", None) or ())
        digest, base = self._bases.get(key, ("", b""))
        body = await send(replace(request, delta_base=digest))
        self._bases.pop(key, None)
        if len(body) <= RESPONSE_BYTES_MAX or body.startswith(_ARRAY_OF_TWO):
            digest, body = await _by_size(len(base) + len(body), partial(_restore, base, body))
            self._bases[key] = digest, body
        return body


def delta_hooks() -> CallHooks:
    """Returns both sides of one server, for all methods whose requests have a `delta_base`."""
    encoder = DeltaEncoder()
    decoder = DeltaDecoder()

    async def encode(request: Any, parts: list[bytes], branch: str) -> list[bytes]:
        base = request.delta_base
        return await encoder.encode(parts, base, branch) if isinstance(base, str) else parts

    lists = [method for method in METHODS.values() if hasattr(method.request, "delta_base")]
    return CallHooks(
        senders={method: partial(decoder.call, method.name) for method in lists},
        encoders=dict.fromkeys(lists, encode),
    )


def _compare(response: list[bytes], base: _Signature | None) -> tuple[str, _Signature, list[_Part]]:
    """Returns a response's digest, its signature, and its parts relative to the base."""
    body = b"".join(response)
    starts = [0]
    while boundary := _BOUNDARY.search(body, starts[-1] + CHUNK_BYTES_MIN):
        starts.append(boundary.start())
    chunks = [body[start:end] for start, end in pairwise([*starts, len(body)])]
    ranges: dict[int, tuple[int, int]] = {}
    if base:
        ranges.update(zip(base.hashes, pairwise(accumulate(base.lengths, initial=0)), strict=True))
    parts: list[_Part] = []
    for chunk in chunks:
        known = ranges.get(hash(chunk))
        if known and parts and isinstance(last := parts[-1], tuple) and last[1] == known[0]:
            parts[-1] = last[0], known[1]
        else:
            parts.append(known or chunk)
    signature = _Signature(array("q", map(hash, chunks)), array("I", map(len, chunks)))
    return _digest(body), signature, parts


def _restore(base: bytes, body: bytes) -> tuple[str, bytes]:
    """Returns the digest and the bytes of a response that may be a delta. Raises `WireError`."""
    if not body.startswith(_ARRAY_OF_TWO):
        return _digest(body), body
    try:
        digest, parts = msgpack.decode(body, type=tuple[str, list[_Part]])
    except (MsgspecError, UnicodeError) as error:
        raise WireError(f"the delta in a response is malformed: {error}") from None
    restored = bytearray()
    for part in parts:
        restored += part if isinstance(part, bytes) else base[part[0] : part[1]]
        if len(restored) > RESPONSE_BYTES_MAX:
            raise WireError(f"the delta in a response expands to over {RESPONSE_BYTES_MAX} bytes")
    if _digest(restored) != digest:
        raise WireError("the delta in a response does not fit the previous response")
    return digest, bytes(restored)


def _digest(body: bytes | bytearray) -> str:
    return sha256(body).hexdigest()[:32]


async def _by_size[T](size: int, work: Callable[[], T]) -> T:
    return work() if size <= INLINE_BYTES_MAX else await compute(work)
