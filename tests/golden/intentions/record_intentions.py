"""Records the log of a current Consul under random writes of intentions, and its state after each write.

Run it with `python -m`, and the path of the binary as the only argument.
"""

import json
import lzma
import random
import sys
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

from proconsul.domain.log.messages import MessageType
from proconsul.raft.store import LmdbStore
from proconsul.wire.raft import LogType
from tests.interop.agent_support import OURS, STEADY, Agents, ready, until
from tests.interop.intention_histories import ENTRIES, stored, write_randomly

TYPES = (MessageType.INTENTION, MessageType.CONFIG_ENTRY, MessageType.SYSTEM_METADATA)


def record(agents: Agents, binary: str) -> bytes:
    """Our follower receives the log, since we cannot read Consul's own files."""
    consul = ready(agents.server((binary,), "consul", performance=STEADY))
    rng = random.Random(2)
    states = {}
    for _ in range(1000):
        write_randomly(consul, rng)
        states[consul.index(ENTRIES)] = stored(consul)
    follower = agents.server(OURS, "follower", bootstrap=False, retry_join=[consul.address])
    until(
        lambda: int(follower.get("/v1/agent/self")["Stats"]["raft"]["applied_index"]) > max(states)
    )
    follower.stop()
    with closing(LmdbStore(follower.path / "data/raft")) as store:
        rows = [
            (entry.index, entry.data.hex(), states.get(entry.index))
            for entry in map(store.get, range(1, max(states) + 1))
            if entry and entry.type is LogType.COMMAND and entry.data[0] in TYPES
        ]
    return lzma.compress(json.dumps(rows).encode())


if __name__ == "__main__":
    with TemporaryDirectory() as directory, closing(Agents(Path(directory))) as started:
        Path(__file__).with_name("log.json.xz").write_bytes(record(started, sys.argv[1]))
