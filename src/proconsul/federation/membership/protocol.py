"""The messages by which two servers exchange the membership record, on a stream with mutual TLS.

It is push-pull anti-entropy (Demers et al., 1987). The first exchange begins with a `Hello` from each side,
and later ones with an `Update`. If the copies still differ, the sides swap the digests of their buckets, the
hashes of the rows in those that differ, and the missing rows. The caller speaks first.
Each message is JSON after a 4-byte big-endian length.
"""

from collections.abc import Callable
from copy import replace
from typing import Annotated

import msgspec
from msgspec import structs

from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import Endorsement, ListedMachine, Revocation
from proconsul.domain.federation.promotion import RolesResponse
from proconsul.domain.federation.unrelated_branches import with_signatures
from proconsul.federation.membership.summary import BUCKETS, Summary
from proconsul.net.stream import Stream
from proconsul.util.errors import WireError

HELLO_BYTES_MAX = 256 << 10
"""It is read before the sender is known to be listed."""
UPDATE_BYTES_MAX = 512 << 10
PROOFS_MAX = 8
NAMES_MAX = 4096
"""The datacenters in each list of an `Interest`."""
MESSAGE_BYTES_MAX = 64 << 20
"""Enough for 80,000 machines."""


class Interest(msgspec.Struct, frozen=True):
    """The datacenters whose rows a branch needs (docs/design/tunnels.md). Both lists are sorted."""

    related: Annotated[tuple[str, ...], msgspec.Meta(max_length=NAMES_MAX)] = ()
    """Those that it calls, or that may call it. `ALL_BRANCHES` stands for every branch."""
    known: Annotated[tuple[str, ...], msgspec.Meta(max_length=NAMES_MAX)] = ()
    """Those of which it has any row. It needs their revocations, even if they are no longer related."""


class Hello(msgspec.Struct, frozen=True):
    """Introduces a server. The receiver compares it with the certificate."""

    datacenter: str
    node: str
    federation: RolesResponse
    machines: tuple[ListedMachine, ...]
    """The sender's own rows, in case the receiver's copy lacks them."""
    digest: str
    endorsements: tuple[Endorsement, ...] = ()
    """The latest ones, in case the receiver's copy lacks the signer of `machines`."""
    gossip_keys: tuple[str, ...] = ()
    """The fingerprints of its keys for the WAN pool, the primary one first. Only diagnoses use them."""
    revocation: Revocation | None = msgspec.field(default=None, name="ended")
    """The receiver's own revocation. The exchange ends with this hello."""
    stays: bool = False
    """True if the sender offers further exchanges on this stream."""
    interest: Interest | None = None
    """Only a branch sends one."""

    @property
    def proofs(self) -> Membership:
        """The signed rows. Their number is limited, because any holder of a certificate can send them."""
        machines = [machine for machine in self.machines if machine.signature]
        return Membership.of(*machines[:PROOFS_MAX], *self.endorsements[-PROOFS_MAX:])


class Update(msgspec.Struct, frozen=True, omit_defaults=True):
    """Begins a further exchange. A heartbeat has only `root`."""

    root: str
    """The root of the sender's tree. In the response, it includes the accepted `rows` of the caller."""
    rows: dict[str, str] = msgspec.field(default_factory=dict)
    """The encoded rows that have changed since the last exchange."""
    federation: RolesResponse | None = None
    gossip_keys: tuple[str, ...] | None = None
    interest: Interest | None = None

    def applied_to(self, hello: Hello) -> Hello:
        """Returns the sender's hello with the fields that have changed."""
        return replace(
            hello,
            federation=self.federation or hello.federation,
            gossip_keys=hello.gossip_keys if self.gossip_keys is None else self.gossip_keys,
            interest=self.interest or hello.interest,
        )


class ExchangeSession:
    """Its methods raise `ProconsulError`. The caller sets the deadline and closes the stream."""

    def __init__(self, stream: Stream, *, is_caller: bool) -> None:
        self._stream = stream
        self._is_caller = is_caller
        self.admit: Callable[[int], None] = lambda _size: None
        """Gets the size of each message before it is read, and may raise."""

    async def greet(self, own: Hello, authenticate: Callable[[Hello], None]) -> Hello:
        """Returns the other side's hello. `authenticate` raises if that side is not a member."""
        # Only a peer that does not know us needs these rows, so they must not cut us off from the others.
        for optional in ("endorsements", "machines"):
            if len(msgspec.json.encode(own)) > HELLO_BYTES_MAX:
                own = structs.replace(own, **{optional: ()})
        return await self._swap(own, Hello, authenticate, HELLO_BYTES_MAX)

    async def reconcile(
        self, own: Summary, learn: Callable[[Membership], None], record: Membership | None = None
    ) -> None:
        """Passes the missing rows to `learn`. When the caller's side returns, both sides have them.

        If `own` is a view, `record` has the endorsements of which that has only excerpts.
        """
        buckets = await self._swap(own.bucket_digests, list[str], lambda _: None, UPDATE_BYTES_MAX)
        if len(buckets) != BUCKETS:
            raise WireError(f"a tree in the membership exchange has {len(buckets)} buckets")
        offered = own.differing_rows(buckets)
        theirs = await self._swap(frozenset(offered), frozenset[str], lambda _: None)
        missing = dict(row for digest, row in offered.items() if digest not in theirs)
        missing = with_signatures(missing, record or own.record)
        await self._swap(missing, dict[str, str], lambda rows: learn(Membership.decode(rows)))

    async def _swap[T](
        self, own: T, kind: type[T], handle: Callable[[T], None], bytes_max: int = MESSAGE_BYTES_MAX
    ) -> T:
        """The called side responds only after `handle` has returned."""
        if self._is_caller:
            await self.send(own)
        theirs = await self.receive(kind, bytes_max)
        handle(theirs)
        if not self._is_caller:
            await self.send(own)
        return theirs

    async def receive[T](self, kind: type[T], bytes_max: int) -> T:
        """Returns the next message."""
        size = int.from_bytes(await self._stream.read_exactly(4))
        if size > bytes_max:
            raise WireError(f"a message of {size} bytes is too large for the membership exchange")
        self.admit(size)
        try:
            theirs: T = msgspec.json.decode(await self._stream.read_exactly(size), type=kind)
        except (msgspec.DecodeError, ValueError, RecursionError) as error:
            raise WireError(f"invalid message in the membership exchange: {error}") from error
        return theirs

    async def send(self, message: object) -> None:
        """Writes one message."""
        data = msgspec.json.encode(message)
        await self._stream.write(len(data).to_bytes(4) + data)
