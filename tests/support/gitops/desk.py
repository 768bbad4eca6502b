"""The real commands on the real HTTP handlers, endpoints and state, without sockets and Raft."""

import json
import re
import shutil
from collections.abc import Callable, Generator, Iterable
from pathlib import Path
from typing import Any

import pytest

from proconsul.cli.mesh.directory import sides
from proconsul.client import Client
from proconsul.client.call import ApiResponse
from proconsul.client.errors import NoResponseError
from proconsul.client.transport.messages import PreparedCall
from proconsul.client.transport.sync import SyncTransport
from proconsul.domain.codec.json_view import json_view
from proconsul.domain.golang.json import to_json
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.intentions.types import FORMAT_ENTRIES, FORMAT_KEY
from proconsul.domain.mesh.virtual_ips import ENABLED
from proconsul.net.http import Request, Response
from tests.support.configs import changed
from tests.support.http_in_memory import HttpInMemory
from tests.support.simulation.commands import Result, block_on, run_blocking, run_command

type Json = dict[str, Any]
type State = dict[tuple[str, str], Json]


class PrimaryInMemory:
    """`before_write` and `after_write` surround each transaction. The latter may lose its response."""

    def __init__(self, default_policy: str = "deny") -> None:
        self.http = HttpInMemory(has_all_reads=True)
        context = self.context = self.http.context
        acl = changed(context.config.acl, default_intention_policy=default_policy)
        context.config = changed(context.config, acl=acl)
        self.before_write: Callable[[], object] = lambda: None
        self.after_write: Callable[[], object] = lambda: None

    async def follow_consul_1_16(self) -> None:
        """Turns on the rules under which the state machine itself checks intentions."""
        await self.context.set_flags((ENABLED,))
        await self.context.set_metadata(FORMAT_KEY, FORMAT_ENTRIES)
        assert self.context.store.tables.intentions_migrated
        assert self.context.store.tables.rules.validates_mesh_settings

    def state(self) -> State:
        """Returns all entries as the API shows them."""
        stored = self.context.store.config_entries
        entries = (*stored.all().value, *stored.all(kinds.SERVICE_INTENTIONS).value)
        return {(row.KIND, row.name): json.loads(to_json(json_view(row))) for row in entries}

    async def send(self, method: str, target: str, body: object = b"") -> Any:
        request = Request(method, target.encode(), ("127.0.0.1", 5))
        request.body = body if isinstance(body, bytes) else json.dumps(body).encode()
        request.headers = {}
        return await self.http.send(request, is_stored=False)

    async def write(self, entry: Json) -> bool:
        return bool((await self.send("PUT", "/v1/config", entry)).status == 200)

    async def delete(self, kind: str, name: str) -> bool:
        return bool((await self.send("DELETE", f"/v1/config/{kind}/{name}")).status == 200)

    def exchange(self, request: PreparedCall) -> Generator[Any]:
        call = request.call
        is_transaction = call.path.endswith("/transaction")
        if is_transaction:
            self.before_write()
        if call.path.endswith("/protocols"):  # Nothing runs here.
            raw = Response(200, b'{"Services": [], "Unknown": []}')
        else:
            raw = block_on(self.send(call.method, request.target, call.body or b""))
        body = raw.body or b"".join(raw.chunks)
        if is_transaction:
            self.after_write()
        response = ApiResponse(call, raw.status, {}, body)
        if raw.status != 200:
            request.check_status(response)
        yield response
        yield body


def lose_response() -> None:
    raise NoResponseError("connection reset by peer")


class Desk:
    """An operator with a directory."""

    def __init__(self, root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.root = root / "policy"
        self.root.mkdir()
        self.primary = PrimaryInMemory()
        monkeypatch.setattr(SyncTransport, "exchange", lambda _, call: self.primary.exchange(call))
        monkeypatch.setattr(sides, "_in_primary", lambda client: client)

    def hold(self, entries: Iterable[Json]) -> None:
        """Replaces the files, but not the hidden ones."""
        for path in self.root.glob("[!.]*"):
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        for at, entry in enumerate(entries):
            (self.root / f"{at}.json").write_text(json.dumps(entry))

    async def run(self, line: str, status: int | None = 0) -> Result:
        words = ["config", *line.split(), "-http-addr=127.0.0.1:1", str(self.root)]
        result = await run_command(words, "secret")
        assert status in (None, result.status), result.output
        return result

    async def refused(self, line: str) -> str:
        before = self.primary.state()
        output = (await self.run(line, 1)).output
        assert self.primary.state() == before
        return output

    async def order(self, *entries: Json, flags: str = "") -> list[str]:
        """Applies exactly these entries, and returns the writes."""
        self.hold(entries)
        lines = (await self.run(f"apply -prune {flags}")).output.splitlines()
        writes = (line for line in lines if re.match(r"==> \w+ the ", line))
        return [line.removeprefix("==> ") for line in writes]

    async def call(self, use: Callable[[Client], Any]) -> Any:
        return await run_blocking(lambda: use(Client("127.0.0.1:1")))
