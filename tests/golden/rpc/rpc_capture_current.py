"""Records the RPCs of a client agent of today's Consul to its server, in their order, as `current.jsonl.gz`.

PROCONSUL_CURRENT_CONSUL_BIN=/path/to/consul .venv/bin/python -m tests.golden.rpc.rpc_capture_current
"""

import asyncio
import gzip
import json
import tempfile
from contextlib import closing
from pathlib import Path

HERE = Path(__file__).resolve().parent

from tests.current.roles_requests import PROXY, READS, WRITES  # noqa: E402
from tests.golden.rpc.rpc_capture import Recorder  # noqa: E402
from tests.interop.acl_support import MASTER, acl_ready, acls, call, call_json  # noqa: E402
from tests.interop.agent_support import AgentProcess, Agents, current, free_address, until  # noqa: E402

VECTORS: list[dict[str, str]] = []
LAST_CALLS = {"Internal.ServiceGateways", "Internal.ExportedPeeredServices"}


class OrderedRecorder(Recorder):
    def _keep(self, vector: dict[str, str]) -> None:
        if vector not in VECTORS:
            VECTORS.append(vector)


def drive(client: AgentProcess) -> None:
    acl_ready(client)
    until(lambda: client.get("/v1/connect/ca/roots")["Roots"])
    for method, path, body in (*WRITES, *READS, ("GET", "internal/ui/catalog-overview", None)):
        call(client, method, f"/v1/{path}", body)
    sources = [{"Name": "web", "Action": "allow"}]
    call_json(
        client,
        "PUT",
        "/v1/config",
        {"Kind": "service-intentions", "Name": "outside", "Sources": sources},
    )
    transparent = PROXY | {"Mode": "transparent", "MeshGateway": {"Mode": "none"}}
    for kind, proxy in (("connect-proxy", transparent), ("mesh-gateway", {})):
        call_json(
            client,
            "PUT",
            "/v1/agent/service/register",
            {"Name": kind, "Kind": kind, "Port": 90, "Proxy": proxy},
        )
    until(lambda: {vector["method"] for vector in VECTORS} >= LAST_CALLS)


async def capture(path: Path) -> None:
    with closing(Agents(path)) as agents:
        shown = free_address()
        common = acls(agent=MASTER)
        server = agents.server(
            current(), "s1", advertise_addr=shown, serf_lan=shown, serf_wan=shown, **common
        )
        await OrderedRecorder({}, server.address).start(shown)
        await asyncio.to_thread(acl_ready, server)
        client = agents.make(
            current(),
            "c1",
            retry_join=[shown],
            use_streaming_backend=False,
            ports={"grpc": 8502},
            **common,
        )
        await asyncio.to_thread(drive, client.start())
        lines = "".join(json.dumps(vector) + "\n" for vector in VECTORS)
    (HERE / "current.jsonl.gz").write_bytes(gzip.compress(lines.encode(), mtime=0))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(capture(Path(directory)))
