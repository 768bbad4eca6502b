"""Joins commands that a peer has split because of Raft's suggested size (`hashicorp/go-raftchunking`).

Each chunk has a protobuf `ChunkInfo` in the log's extensions.
All chunks of an operation are from one term. When a new term begins, incomplete operations are dropped.
The parts of a large replicated change are collected here too, and so survive in snapshots.
"""

from msgspec import Raw

from proconsul import proto
from proconsul.domain.base import NIL, GoStruct, bytes_of, encode, raw_bytes
from proconsul.domain.codec.decoding import decode_large
from proconsul.domain.kv.sharing import KeyCopyRequest
from proconsul.domain.log.batch import BatchPart
from proconsul.domain.log.messages import CHUNKS_MAX
from proconsul.state.errors import FsmError
from proconsul.util.errors import WireError
lazy from proconsul.proto import raft_pb2


class _Chunk(GoStruct, frozen=True, gc=False):
    op_num: int = 0
    sequence_num: int = 0
    num_chunks: int = 0
    term: int = 0
    raw_data: Raw = NIL


class ChunkState(GoStruct, frozen=True, gc=False):
    """The record of a snapshot that holds the chunks of unfinished commands."""

    chunk_map: dict[int, list[_Chunk | None]] | None = None


class ChunkAssembler:
    """Collects chunks until an operation is whole."""

    __slots__ = ("_ops", "_term")

    def __init__(self) -> None:
        self._ops: dict[int, list[bytes | None]] = {}
        self._term = 0

    def add(self, data: bytes, extensions: bytes, term: int) -> bytes | None:
        """The whole command once its last chunk is here, else None. Raises `FsmError`."""
        chunks = self._collect(data, *_parse(extensions), term)
        return None if chunks is None else b"".join(chunks)

    def add_part(
        self, data: bytes, part: KeyCopyRequest | BatchPart, term: int
    ) -> list[bytes] | None:
        """Returns all encoded parts of our own command after its last one, else None. Raises `FsmError`.

        A leader sends one such command at a time, so a first part ends any that was abandoned.
        """
        if part.sequence == 0 and part.count > 1:
            self._ops.clear()
        return self._collect(data, part.operation, part.sequence, part.count, term)

    def _collect(
        self, data: bytes, op: int, sequence: int, count: int, term: int
    ) -> list[bytes] | None:
        if not 0 < count <= CHUNKS_MAX or sequence >= count:
            raise FsmError(f"invalid chunk {sequence} of {count}")
        if term > self._term:
            self._ops.clear()
            self._term = term
        chunks = self._ops.setdefault(op, [None] * count)
        if len(chunks) != count:
            raise FsmError(f"chunk {sequence} of {count} does not fit its operation")
        chunks[sequence] = data
        if any(chunk is None for chunk in chunks):
            return None
        del self._ops[op]
        return [chunk for chunk in chunks if chunk is not None]

    def dump(self) -> bytes:
        """The body of the snapshot's chunking record."""
        return encode(
            ChunkState(
                {
                    op: [
                        None
                        if data is None
                        else _Chunk(
                            op_num=op,
                            sequence_num=sequence,
                            num_chunks=len(chunks),
                            term=self._term,
                            raw_data=raw_bytes(data),
                        )
                        for sequence, data in enumerate(chunks)
                    ]
                    for op, chunks in self._ops.items()
                }
            )
        )

    def load(self, body: memoryview) -> None:
        """Take over what `dump`, or Consul, wrote."""
        state = decode_large(body, ChunkState)
        self._ops.clear()
        for op, chunks in (state.chunk_map or {}).items():
            if len(chunks) > CHUNKS_MAX:
                raise FsmError(f"{len(chunks)} chunks in a snapshot's operation")
            self._ops[op] = [bytes_of(chunk.raw_data) if chunk else None for chunk in chunks]
            self._term = max([self._term, *(chunk.term for chunk in chunks if chunk)])


def _parse(extensions: bytes) -> tuple[int, int, int]:
    try:
        chunk = proto.parse(raft_pb2.ChunkInfo, extensions)
    except WireError as error:
        raise FsmError(f"chunk information is truncated or invalid: {error}") from error
    return chunk.operation, chunk.sequence, chunk.count
