"""Calls every RPC method that takes a token with the policy of `acl viewer`."""

from base64 import b64encode
from copy import replace

import pytest

from proconsul.app.server import Server
from proconsul.domain.acl.viewer import viewer_rules
from proconsul.domain.kv.types import DirEntry
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.kinds import UPSERT
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.mesh.config_entries.intentions import commit_entry
from proconsul.rpc.methods import METHODS
from proconsul.util.errors import ProconsulError
from tests.support.promotion_support import MASTER
from tests.support.single_server import PRIMARY_ACL, call, error_of, leading_server, new_token

SECRETS = {MASTER, "PRIVATE KEY", "planted"}


async def _leaks(server: Server, name: str, token: str) -> set[str]:
    try:
        response = repr(await call(server, name, token=token))
    except ProconsulError as error:
        response = str(error)
    return {secret for secret in SECRETS if secret in response}


@pytest.mark.parametrize("default_policy", [pytest.param("deny", marks=pytest.mark.ci), "allow"])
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


async def test_entries_with_secret_keys_are_hidden_only_from_a_viewer() -> None:
    entries = []
    for name, key in {"public": b'"EC","x"', "private": b'"EC","d"', "hmac": b'"oct","k"'}.items():
        keys = {"Local": {"JWKS": b64encode(b'{"keys":[{"kty":%s:"YQ"}]}' % key).decode()}}
        entries.append(from_map({"Kind": "jwt-provider", "Name": name, "JSONWebKeySet": keys}))
    providers = {"public", "private", "hmac"}
    async with leading_server(acl=PRIMARY_ACL) as server:
        for entry in entries:
            await commit_entry(server.context, ConfigEntryRequest(UPSERT, "dc1", entry))
        for rules, expected in {
            'operator = "read"': providers,
            'keyring = "deny"\noperator = "write"': providers,
            'keyring = "deny"\nservice "web" { policy = "write" }': providers,
            viewer_rules(): {"public"},
        }.items():
            token = await new_token(server, rules)
            for entry in entries:
                request = {"kind": entry.KIND, "token": token}
                listed = await call(server, "ConfigEntry.List", **request)
                is_listed = any(row.name == entry.name for row in listed.entries)
                error = await error_of(server, "ConfigEntry.Get", name=entry.name, **request)
                assert is_listed == (not error) == (entry.name in expected), (rules, entry.name)
