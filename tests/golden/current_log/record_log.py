"""Records the whole log of a new cluster that today's Consul leads, and Consul's snapshot of the result.

PROCONSUL_CURRENT_CONSUL_BIN=/usr/bin/consul pytest tests/golden/current_log/record_log.py
"""

import lzma
import random
import re
from contextlib import closing
from pathlib import Path

import msgpack

from proconsul.raft.store import LmdbStore
from proconsul.wire.netrpc import encode_request
from proconsul.wire.raft import LogType
from tests.interop.agent_support import OURS, Agents, current, ready, synced, until
from tests.interop.command_mutations import encoded
from tests.interop.command_samples import CURRENT_SAMPLES, CURRENT_SETUP
from tests.interop.replica_support import exchange, saved_state

_PRIVATE_KEY = re.compile(rb"-+BEGIN EC PRIVATE KEY-+[^-]*-+END EC PRIVATE KEY-+")


def test_record(tmp_path: Path) -> None:
    samples = [*CURRENT_SETUP, *random.Random(1).choices(CURRENT_SAMPLES, k=600), *CURRENT_SETUP]
    acl = {"enabled": True, "tokens": {"master": "root", "default": "root"}}
    with closing(Agents(tmp_path)) as agents:
        theirs = synced(ready(agents.server(current(), "theirs", acl=acl)))
        for sample in samples:
            if sample.rpc and not sample.rpc.startswith("Operator."):
                body = encoded(sample, {"Datacenter": "dc1", "Token": "root"} | sample.body)
                exchange(theirs, b"\0" + encode_request(sample.rpc, 1, body))
        last, state = saved_state(theirs)
        # Our server only fetches the log, since we cannot read Consul's files.
        ours = agents.make(OURS, "ours", server=True, acl=acl).start("-retry-join", theirs.address)
        until(lambda: saved_state(ours)[0] >= last)
    (database,) = (ours.path / "data").rglob("data.mdb")
    with closing(LmdbStore(database.parent)) as store:
        assert store.first_index() == 1
        entries = filter(None, map(store.get, range(1, last + 1)))
        log = [(entry.index, entry.data) for entry in entries if entry.type == LogType.COMMAND]
    recording = _PRIVATE_KEY.sub(lambda key: b"x" * len(key[0]), msgpack.packb([log, state]))
    Path(__file__).with_name("log_and_state.msgpack.xz").write_bytes(lzma.compress(recording))
