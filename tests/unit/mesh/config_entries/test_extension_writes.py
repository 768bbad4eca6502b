"""Which Envoy extensions can be written, and by whom."""

import asyncio
import re
from pathlib import Path
from typing import Any

import pytest

from proconsul.compat.releases import (
    CONSUL_1_8,
    CONSUL_1_9,
    CONSUL_1_16,
)
from proconsul.config.sources import parse_object
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.entry import InvalidEntryError
from proconsul.domain.mesh.config_entries.extensions.versions import satisfies
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.rpc import methods
from proconsul.rpc.table import Call
from proconsul.server.reads import RequestError
from tests.support.endpoint_support import authorizer_for
from tests.support.extension_entries import Extension, authz, defaults, lua, otel, override, wasm
from tests.support.http_in_memory import HttpInMemory
from tests.support.single_server import error_of, leading_server, new_token

OWNER = 'service_prefix "" { policy = "write" }'
OPERATOR = OWNER + ' mesh = "write"'
FILE = {"Local": {"Filename": "/a.wasm"}}


@pytest.fixture
def server() -> Any:
    return HttpInMemory(has_all_reads=True).context


async def write(server: Any, rules: str, entry: dict[str, Any], op: str = "upsert") -> None:
    method = methods.CONFIG_ENTRY_APPLY if op == "upsert" else methods.CONFIG_ENTRY_DELETE
    request = ConfigEntryRequest(op=op, datacenter="dc1", entry=from_map(entry))
    await server.table[method].handler(request, Call(authorizer_for(rules), None))


async def test_each_extension_needs_mesh_write(server: Any) -> None:
    patch = override("inbound listener", "/stat_prefix", "a")
    for extension in (lua(), authz(), wasm(FILE), otel(":4317"), patch):
        with pytest.raises(PermissionDeniedError, match="mesh:write"):
            await write(server, OWNER, defaults("db", extension))
        await write(server, OPERATOR, defaults("db", extension))
        await write(server, OWNER, defaults("db", extension, Protocol="grpc"))


async def test_a_services_token_cannot_remove_weaken_or_bypass_an_authorizer(server: Any) -> None:
    both = (authz(), lua(required=True))
    await write(server, OPERATOR, defaults("db", *both))
    for weaker in (
        defaults("db"),
        defaults("DB"),
        defaults("db", *reversed(both)),
        defaults("db", authz(), lua()),
        defaults("db", authz() | {"EnvoyVersion": "< 1"}, both[1]),
        defaults("db", authz() | {"ConsulVersion": "< 1"}, both[1]),
        defaults("db", *both, Protocol=""),
        defaults("db", *both, Expose={"Checks": True}),
    ):
        with pytest.raises(PermissionDeniedError, match="mesh:write"):
            await write(server, OWNER, weaker)
    with pytest.raises(PermissionDeniedError, match="mesh:write"):
        await write(server, OWNER, defaults("db", *both), "delete")
    await write(server, OPERATOR, defaults("db"), "delete")


async def test_a_services_token_cannot_escape_a_global_filter_by_its_protocol(server: Any) -> None:
    await write(server, OPERATOR, defaults("global", lua(required=True)))
    await write(server, OWNER, defaults("db"))
    for op in ("upsert", "delete"):
        with pytest.raises(PermissionDeniedError, match="Protocol"):
            await write(server, OWNER, defaults("db", Protocol="tcp"), op)


@pytest.mark.parametrize(
    ("extension", "error"),
    [
        ({"Name": "builtin/aws/lambda"}, "AWS Lambda is not supported"),
        ({"Name": "lua"}, "Name must be one of builtin/lua"),
        (lua(Source="x"), 'unknown argument "Source"'),
        (lua(listener="outbound"), "two spellings"),
        (lua(ProxyType="mesh-gateway"), "connect-proxy or api-gateway"),
        (lua() | {"EnvoyVersion": "new"}, "not a version constraint"),
        (lua("-" * 200_000), "128 KiB"),
        (authz(Config={}), "exactly one of GrpcService and HttpService"),
        (authz("Http", {"URI": "10.0.0.1:80"}), "Config.HttpService.Target: URI must be localhost"),
        (authz("Grpc", {"Service": {"Name": "a", "Namespace": "b"}}), "Enterprise"),
        (authz("Grpc", {"Service": {"Name": "db"}}), "its own target"),
        (wasm({}), "exactly one of Local"),
        (wasm(FILE, "tcp", required=True), "filters tcp calls"),
        (override("outbound cluster", "/connect_time", "1s"), "no field .* connect_timeout"),
        (override("outbound cluster", "/lb_policy", "FASTEST"), "does not fit lb_policy"),
        (override("outbound cluster", "/connect_timeout/seconds", "a"), "does not fit seconds"),
        (override("inbound listener", "/filter_chains/0/name", "a"), "cannot go on"),
        (override("inbound listener", "/name", "a"), "cannot be patched"),
    ],
)
async def test_an_invalid_extension_is_refused_with_the_reason(
    server: Any, extension: Extension, error: str
) -> None:
    with pytest.raises(InvalidEntryError, match=error):
        await write(server, OPERATOR, defaults("db", extension))


async def test_an_authorizer_is_refused_beside_a_server_that_could_lose_it(server: Any) -> None:
    for release in (CONSUL_1_8, CONSUL_1_9):
        server.run_beside(release)
        with pytest.raises(RequestError, match=release.label):
            await write(server, OPERATOR, defaults("db", authz()))
    server.run_beside(CONSUL_1_16)
    await write(server, OPERATOR, defaults("db", authz()))


async def test_a_concurrent_write_of_a_services_token_does_not_undo_a_new_authorizer() -> None:
    async with leading_server() as leader:
        token = await new_token(leader, OWNER)
        for name, method in (("a", "ConfigEntry.Apply"), ("b", "ConfigEntry.Delete")):
            guarded = ConfigEntryRequest("upsert", "dc1", from_map(defaults(name, authz())))
            _, error = await asyncio.gather(
                leader.context.apply(MessageType.CONFIG_ENTRY, guarded),
                error_of(leader, method, entry=from_map(defaults(name)), token=token),
            )
            assert "mesh:write" in error


def test_the_examples_of_the_guide_are_valid() -> None:
    guide = Path(__file__).parents[4] / "docs/how-to/proxies.md"
    examples = re.findall(r"```hcl(.*?)```", guide.read_text(), re.DOTALL)
    assert examples
    for example in examples:
        from_map(parse_object(example, "hcl", "guide")).normalize().validate()


def test_constraints_mean_what_they_do_in_go_version() -> None:
    fitting = ("", "1.40.2", ">= 1.9, < 2", "~> 1.30", "~> 1.40.0", "!= 1.40", "> v1.40.2-dev")
    excluding = ("1.40", "< 1.40.2", "~> 1.39.0", "~> 1.41", ">= 1, < 1.5", "= 1.40.2-dev")
    assert [text for text in fitting + excluding if satisfies((1, 40, 2), text)] == list(fitting)
    assert not satisfies((), "< 2")


async def test_a_download_may_not_keep_the_earlier_listener_for_long(server: Any) -> None:
    def download(retries: int) -> dict[str, Any]:
        uri = {"Service": {"Name": "files"}, "URI": "https://files/a.wasm"}
        remote = {"HttpURI": uri, "SHA256": "0" * 64, "RetryPolicy": {"NumRetries": retries}}
        return defaults("db", wasm({"Remote": remote}))

    await write(server, OPERATOR, download(10))
    with pytest.raises(InvalidEntryError, match="may delay new authorizers"):
        await write(server, OPERATOR, download(1000))
