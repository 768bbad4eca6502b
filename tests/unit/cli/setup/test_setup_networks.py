"""`setup` on networks that let only port 443 or an HTTP proxy through."""

import asyncio
import os
import re
import socket
from collections.abc import AsyncIterator
from copy import replace
from functools import partial
from pathlib import Path

import pytest

from proconsul.cli.main import main
from proconsul.config.load import load_config
from proconsul.dev.ports import free_port
from proconsul.domain.enrolment.invitations import InvitationLine
from proconsul.enrolment.client import enrol
from proconsul.host.setup import enrolment
from tests.support.connect_proxy import FORBIDS, WANTS_PASSWORD, ConnectProxy, connect_proxy
from tests.support.enrolment_support import Cluster, started_primary

ADDRESS = f"127.252.{os.getpid() // 250 % 250}.{os.getpid() % 250 + 1}"
CONFIG = Path("here/config")
GATEWAY = ("-role", "server,gateway")
type Output = pytest.CaptureFixture[str]

cluster = pytest.fixture(started_primary, name="cluster")


@pytest.fixture(autouse=True)
def _with_ports_of_its_own(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("proconsul.host.setup.preconditions.find_envoy", lambda: "envoy")
    CONFIG.mkdir(parents=True)
    (CONFIG / "local.hcl").write_text(
        f'client_addr = "{ADDRESS}"\nports {{ http = {free_port()} }}'
    )


@pytest.fixture
async def proxy() -> AsyncIterator[ConnectProxy]:
    async with connect_proxy() as running:
        await asyncio.to_thread(Path("proxy.txt").write_text, running.url)
        yield running


def set_up(*options: str) -> int:
    return main(["setup", "-dir", "here", "-node", "new", "-address", ADDRESS, *options])


def bound_ports(capsys: Output, *options: str) -> list[int]:
    """Returns the ports that the gateway's command names."""
    assert set_up(*options) == 0
    found = re.findall(r"-bind-address '?\w+=[^:]*:(\d+)", capsys.readouterr().out)
    return sorted(map(int, found))


def become_secondary(*gateways: str) -> None:
    assert set_up() == 0
    file = CONFIG / "agent.hcl"
    text = file.read_text().replace('primary_datacenter = "dc1"', 'primary_datacenter = "hub"')
    entries = ", ".join(f'"{gateway}"' for gateway in gateways)
    own = re.compile(r"\n# Calls to other.*?\n}\n", re.DOTALL)
    file.write_text(own.sub(f"primary_gateways = [{entries}]\n", text))
    (CONFIG / "first-start.hcl").unlink()


def test_the_gateway_also_listens_at_the_port_of_its_wan_address(capsys: Output) -> None:
    first = free_port()
    second = free_port()
    assert bound_ports(capsys, *GATEWAY, "-wan-address", "192.0.2.5") == []
    assert bound_ports(capsys, "-wan-address", f"192.0.2.5:{first}") == [8443, first]
    with socket.create_server((ADDRESS, first)):  # The gateway itself has the port now.
        assert bound_ports(capsys) == [8443, first]
        assert bound_ports(capsys, "-wan-address", f"192.0.2.5:{first}") == [8443, first]
    both = sorted([8443, first, second])
    assert bound_ports(capsys, "-wan-address", f"192.0.2.5:{second}") == both
    assert bound_ports(capsys, "-wan-address", f"192.0.2.5:{second}") == both
    assert bound_ports(capsys, "-wan-address", "192.0.2.5") == [8443, second]


def test_a_port_in_use_is_announced_and_no_later_run_takes_it_unasked(capsys: Output) -> None:
    port = free_port()
    options = (*GATEWAY, "-wan-address", f"192.0.2.5:{port}")
    with socket.create_server((ADDRESS, port)):
        assert set_up(*options, "-dry-run") == 0
        assert f"the gateway cannot listen at port {port}" in capsys.readouterr().out
        assert bound_ports(capsys, *options) == []
    assert bound_ports(capsys) == []
    assert bound_ports(capsys, *options) == [8443, port]


def test_the_gateway_leaves_the_agent_its_ports(capsys: Output) -> None:
    assert bound_ports(capsys, *GATEWAY, "-wan-address", "192.0.2.5:8300") == []


def test_a_secondary_may_have_primary_gateways_in_its_own_file() -> None:
    become_secondary()
    (CONFIG / "more.hcl").write_text('primary_gateways = ["192.0.2.5:443"]')
    assert set_up() == 0


async def through_gateway(cluster: Cluster, proxy: ConnectProxy) -> InvitationLine:
    """Returns an invitation whose only address is a name that only the proxy knows."""
    line = await cluster.invite("dc1", "client")
    proxy.target = line.servers[0]
    return replace(line, servers=(), gateways=(("hq.invalid", 443),))


async def test_a_machine_joins_through_the_proxy_and_keeps_its_password_in_one_private_file(
    cluster: Cluster, proxy: ConnectProxy, capsys: Output
) -> None:
    line = await through_gateway(cluster, proxy)
    join = partial(asyncio.to_thread, set_up, "-join", line.encode(), "-http-proxy", "@proxy.txt")
    response, proxy.response = proxy.response, WANTS_PASSWORD
    assert (await join(), len(proxy.requests)) == (1, 1)
    proxy.response = response
    assert await join() == 0
    assert await asyncio.to_thread(set_up) == 0
    assert "s3cret" not in str(capsys.readouterr())
    assert await asyncio.to_thread(files_with_password) == {CONFIG / "tokens/http-proxy": 0o600}
    config = load_config(["-config-dir", str(CONFIG)]).config
    assert config.http_proxy_file.endswith("here/config/tokens/http-proxy")


def files_with_password() -> dict[Path, int]:
    files = filter(Path.is_file, Path("here").rglob("*"))
    return {path: path.stat().st_mode & 0o777 for path in files if b"s3cret" in path.read_bytes()}


async def test_a_failed_join_suggests_the_proxy_of_the_environment(
    cluster: Cluster, proxy: ConnectProxy, capsys: Output, monkeypatch: pytest.MonkeyPatch
) -> None:
    line = replace(await through_gateway(cluster, proxy), gateways=(("127.0.0.1", free_port()),))
    monkeypatch.setenv("HTTPS_PROXY", proxy.url)
    with monkeypatch.context() as patch:
        patch.setattr(enrolment, "enrol", partial(enrol, timeout_s=0.05))
        assert await asyncio.to_thread(set_up, "-join", line.encode()) == 1
        error = capsys.readouterr().err
        wrong = ("-http-proxy", f"127.0.0.1:{free_port()}")
        assert await asyncio.to_thread(set_up, "-join", line.encode(), *wrong) == 1
    assert "that -http-proxy is right" in capsys.readouterr().err
    assert "add `-http-proxy env`" in error
    assert "s3cret" not in error
    assert await asyncio.to_thread(set_up, "-join", line.encode(), "-http-proxy", "env") == 0


async def test_a_new_route_is_stored_only_if_a_gateway_responds_on_it(
    proxy: ConnectProxy, capsys: Output
) -> None:
    change = partial(asyncio.to_thread, set_up, "-http-proxy")
    await asyncio.to_thread(become_secondary, f"127.0.0.1:{free_port()}")
    response, proxy.response = proxy.response, FORBIDS
    assert await change("@proxy.txt") == 1
    assert "-wan-address HOST:443" in capsys.readouterr().err
    assert not await asyncio.to_thread(files_with_password)
    proxy.response = response
    assert await change("@proxy.txt") == 0
    assert await change("none") == 1
    assert await asyncio.to_thread(files_with_password)
    assert await change("none", "-force") == 0
    assert not await asyncio.to_thread(files_with_password)
    assert not load_config(["-config-dir", str(CONFIG)]).config.http_proxy_file


@pytest.mark.parametrize(
    "words", [["http://ada:s3cret@proxy:3128"], ["ada:s3cret@proxy"], ["ada:a", "s3cret@proxy"]]
)
def test_a_password_in_the_command_line_is_refused(words: list[str], capsys: Output) -> None:
    assert set_up("-http-proxy", *words) == 1
    assert "s3cret" not in str(capsys.readouterr())
    assert not (CONFIG / "agent.hcl").exists()


def test_a_file_without_its_at_sign_is_not_taken_for_a_host(capsys: Output) -> None:
    Path("proxy.txt").write_text("http://proxy:3128")
    assert set_up("-http-proxy", "proxy.txt") == 1
    assert "give @proxy.txt" in capsys.readouterr().err
