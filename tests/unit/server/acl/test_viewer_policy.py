"""Calls every RPC method that takes a token with the policy of `acl viewer`."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from proconsul.app.server import Server
from proconsul.domain.acl.viewer import viewer_rules
from proconsul.domain.kv.types import DirEntry
from proconsul.rpc.methods import METHODS
from proconsul.util.errors import ProconsulError
from tests.support.promotion_support import MASTER
from tests.support.single_server import PRIMARY_ACL, call, leading_server, new_token

SECRETS = {MASTER, "PRIVATE KEY", "planted"}


async def _leaks(server: Server, name: str, token: str) -> set[str]:
    try:
        response = repr(await call(server, name, token=token))
    except ProconsulError as error:
        response = str(error)
    return {secret for secret in SECRETS if secret in response}


@pytest.mark.parametrize("default_policy", [pytest.param("deny", marks=pytest.mark.slow), "allow"])
async def test_no_method_shows_a_secret_or_writes_to_the_log(default_policy: str) -> None:
    async with leading_server(acl=replace(PRIMARY_ACL, default_policy=default_policy)) as server:
        viewer = await new_token(server, viewer_rules())
        await call(server, "KVS.Apply", dir_ent=DirEntry.of("a/planted"))
        for name, method in METHODS.items():
            if hasattr(method.request, "token"):
                before = server.raft.last_index
                assert not await _leaks(server, name, viewer), name
                assert server.raft.last_index == before or not await _writes(
                    server, name, viewer
                ), name
        assert await _leaks(server, "KVS.List", MASTER) == {"planted"}
        assert await _writes(server, "KVS.Apply", MASTER)


async def _writes(server: Server, name: str, token: str) -> bool:
    """Returns True if the log grows during each of ten calls. The leader also writes by itself."""
    for _ in range(10):
        before = server.raft.last_index
        await _leaks(server, name, token)
        if server.raft.last_index == before:
            return False
    return True
