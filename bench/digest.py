"""What the comparison of replicas costs (docs/design/consensus.md).

    .venv/bin/python -m bench.digest [-keys 100000] [-instances 10000] [-rounds 3] [-seconds 20]

The first part measures the CPU time of one digest, and its longest step. It also works on a busy machine.

The second part needs an idle one, and `-rounds 0` skips it. Two quorums of three servers with that state
take turns under saturating writes. One never compares, and the other does so once per turn. That is far
more often than in production, so that the loss stands out from the noise. It is then scaled back.

With the default sizes, a digest took 0.7 s of CPU, in steps of at most 2 ms. The effect on writes is not
settled: single rounds on two shared cores lost up to 6%.
"""

import argparse
import io
import statistics
import sys
import tempfile
import time
import urllib.request
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path

from bench.raft_writes import HTTP_PORT, VALUE, cluster, write_for
from proconsul.domain.catalog.types import HealthCheck, NodeService, RegisterRequest
from proconsul.domain.kv.types import DirEntry, KVSRequest
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.raft.snapshot_archive import ArchiveMeta, write_archive
from proconsul.server.integrity.comparison import INTERVAL_S
from proconsul.state.digest import digest
from proconsul.state.fsm import Fsm
from proconsul.wire.raft import Configuration

CLIENTS = 32
_PROGRAM = """#!{python}
import runpy
from proconsul.server.integrity import comparison
comparison.INTERVAL_S = {interval_s}
comparison.TICK_S = 0.5
runpy.run_module("proconsul", run_name="__main__")
"""


def filled(keys: int, instances: int) -> Fsm:
    """Returns a state with ten instances per node, each with a check."""
    fsm = Fsm()
    for number in range(keys):
        write = KVSRequest(op="set", dir_ent=DirEntry.of(f"app/{number}", VALUE * 3))
        fsm.apply(number + 1, encode_command(MessageType.KVS, write))
    for number in range(instances):
        node = f"node-{number // 10}"
        name = f"service-{number % 500}"
        registration = RegisterRequest(
            node=node,
            address="192.0.2.1",
            service=NodeService(id=name, service=name, port=80, tags=["v1"], meta={"team": "a"}),
            check=HealthCheck(node=node, check_id=name, service_id=name, status="passing"),
        )
        fsm.apply(keys + number + 1, encode_command(MessageType.REGISTER, registration))
    return fsm


def measure_cpu(fsm: Fsm) -> None:
    """Prints the CPU time of one digest, and of its longest step."""
    times = [time.thread_time()]
    times += [time.thread_time() for _ in digest(fsm.store.tables, b"key")]
    times.append(time.thread_time())
    total_s = times[-1] - times[0]
    longest_s = max(end - start for start, end in pairwise(times))
    print(f"one digest: {total_s:.2f} s of CPU, {total_s / INTERVAL_S:.2%} of the interval")
    print(f"longest step, including the freeze: {longest_s * 1000:.1f} ms")


def _archive(fsm: Fsm) -> bytes:
    state = b"".join(fsm.snapshot())
    archive = io.BytesIO()
    meta = ArchiveMeta("bench", fsm.store.last_index(), 1, Configuration(), 1, len(state))
    write_archive(archive, meta, io.BytesIO(state), 0)
    return archive.getvalue()


def _turn(archive: bytes, interval_s: float, seconds: float) -> float:
    """Returns the writes per second of a new quorum with this state."""
    with tempfile.TemporaryDirectory() as scratch, ExitStack() as stack:
        program = Path(scratch, "agent")
        program.write_text(_PROGRAM.format(python=sys.executable, interval_s=interval_s))
        program.chmod(0o700)
        quorum = stack.enter_context(cluster(str(program), "127.58.3", Path(scratch)))
        url = f"http://{quorum.leader()}:{HTTP_PORT}/v1"
        restore = urllib.request.Request(f"{url}/snapshot?force&foreign", archive, method="PUT")
        urllib.request.urlopen(restore).close()
        write_for([quorum.leader()], CLIENTS, 5)  # the last follower installs the snapshot
        rate, _ = write_for([quorum.leader()], CLIENTS, seconds)
        time.sleep(10)  # metrics show the last complete interval
        with urllib.request.urlopen(f"{url}/agent/metrics") as response:
            if (b"verifiedIndex" in response.read()) != (interval_s == seconds):
                raise SystemExit("the servers did not compare their states as configured")
        return rate


def measure_writes(fsm: Fsm, rounds: int, seconds: float) -> None:
    """Prints the median write throughput with and without digests."""
    archive = _archive(fsm)
    pairs = [
        (_turn(archive, 1e9, seconds), _turn(archive, seconds, seconds)) for _ in range(rounds)
    ]
    without, frequent = map(statistics.median, zip(*pairs, strict=True))
    loss = 1 - frequent / without
    print(f"writes/s: {without:.0f} without digests, {frequent:.0f} with one every {seconds:.0f} s")
    print(f"loss with one every {INTERVAL_S:.0f} s: {loss * seconds / INTERVAL_S:.2%}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-keys", type=int, default=100_000)
    parser.add_argument("-instances", type=int, default=10_000)
    parser.add_argument("-rounds", type=int, default=3)
    parser.add_argument("-seconds", type=float, default=20.0)
    options = parser.parse_args()
    fsm = filled(options.keys, options.instances)
    measure_cpu(fsm)
    if options.rounds:
        measure_writes(fsm, options.rounds, options.seconds)


if __name__ == "__main__":
    main()
