"""Names, callers without a port and containers, with a real agent, Envoys, resolver and bridge."""

import re
from pathlib import Path

import pytest

from tests.e2e.setup_federation import Node
from tests.e2e.typed_machines import only_gateways, some_machines
from tests.support import peers

pytestmark = [pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(900)]

APPLICATION = """cat > application.py <<'END'
import os, sys, time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        while self.path == "/download" and not os.path.exists("finish"):
            self.wfile.write(b"chunk\\n")
            time.sleep(0.2)
        self.wfile.write(f"served {self.headers['Host']}".encode())
ThreadingHTTPServer((sys.argv[1], 80), Handler).serve_forever()
END
python3 application.py 127.0.0.1 &> api.log &
call() { unshare -m sh -c "mount --bind own/hosts /etc/hosts && curl -sS -m 10 $1"; }"""
CONTAINER = """setpriv --pdeathsig KILL unshare -n python3 application.py 0.0.0.0 &> shop.log &
container=$!
while [ /proc/$container/ns/net -ef /proc/self/ns/net ]; do sleep 0.1; done
inside="nsenter -n -t $container"
ip link add bridge0 type veth peer name inner netns $container
ip address add 172.18.0.1/24 dev bridge0 && ip link set bridge0 up
$inside ip address add 172.18.0.2/24 dev inner && $inside ip link set inner up"""


def _add(node: Node, arguments: str, *, starts: bool = True) -> str:
    output = node.run(f"proconsul services add -dir own {arguments}")
    if starts:
        (command,) = re.findall(r"connect envoy .*", output)
        node.run(f"(unset CONSUL_HTTP_TOKEN; proconsul {command} >> sidecars.log 2>&1 &)")
    return output


def test_programs_and_containers_call_by_name_with_their_own_identities(tmp_path: Path) -> None:
    peers.namespaces()
    with some_machines(tmp_path, range(1, 2), only_gateways((1,), (2,))) as (shell,):
        node = Node(shell, "dc1", "s1", "server")
        node.run(f"PATH={Path(peers.envoy()).parent}:$PATH\n{APPLICATION}")
        assert not node.set_up()
        node.run("export CONSUL_HTTP_TOKEN=$(cat own/config/tokens/management)")
        node.wait_until_ready()
        _add(node, "api -port 80 -protocol http")
        node.run("proconsul intention create job '*'")
        assert "api.mesh.consul:80" in _add(node, "job -upstream api")
        node.until("call api.mesh.consul", "served api.mesh.consul")
        assert node.run("ss -Hltn src :21001 | awk '{print $4}' | sort -u") == "127.0.0.1:21001"

        _check_container(node)
        _check_change_cuts_no_connection(node)
        node.until("proconsul mesh why job api")
        assert "only makes calls" in shell.tries("proconsul mesh why job job", 60)[0]
        status = node.until("(proconsul status -dir own || true)", "healthy, and only makes calls")
        assert not re.search(r"! +(Service|job -> (api|shop)|shop)", status)
        _check_taken_port(node)
        for command in ("drain", "undrain"):
            node.run(f"proconsul services {command} -dir own job")
            assert "served" in node.run("call api.mesh.consul")
        _check_second_caller(node)
        _check_removal_cuts_no_download(node)
        assert "nothing to drain" in node.run("proconsul services remove -dir own job")


def _check_second_caller(node: Node) -> None:
    refusal = node.run("! proconsul services add -dir own cron -upstream api 2>&1")
    assert "have the identity of job" in refusal
    _add(node, f"cron -upstream {refusal.split()[-1]}")
    node.until("call api.from.cron.mesh.consul", "access denied")


def _check_removal_cuts_no_download(node: Node) -> None:
    """`api` is the only instance of its service."""
    node.run("(call '-N -m 300 api.mesh.consul/download' &> download.log &)")
    node.until("cat download.log", "chunk")
    refusal = node.run("! proconsul services remove -dir own -timeout 6s api 2>&1")
    assert "Nothing was removed, because calls to api are still open (1)" in refusal
    node.run("touch finish")
    node.until("tail -n 1 download.log", "served api.mesh.consul")
    assert "Removed api" in node.run("proconsul services remove -dir own api")
    _add(node, "api -port 80 -protocol http", starts=False)
    assert "api" not in node.run("proconsul maint")


def _check_taken_port(node: Node) -> None:
    """Another program takes a name's port before the sidecar starts, as it may after a reboot."""
    _add(node, "late -upstream api.mesh.consul:81 -upstream-bind fd00::1", starts=False)
    node.run("proconsul intention create late api; (python3 -m http.server 81 &> other.log &)")
    node.until("ss -Hltn src :81", ":81")
    (port,) = re.findall(r"reaches api at 127.0.0.1:(\d+)", _add(node, "late"))
    node.until(f"call 127.0.0.1:{port}", "served")
    assert "from.late" not in node.run("cat own/hosts")
    node.run("ip address add fd00::1/128 dev lo")
    node.until(f"call '-g [fd00::1]:{port}'", "served")
    node.until("(proconsul status -dir own || true)", "would get its calls")


def _check_container(node: Node) -> None:
    """The bridge appears after the sidecar has started."""
    added = _add(node, "shop -port 80 -address 172.18.0.2 -upstream-bind 172.18.0.1 -upstream api")
    assert "at api.mesh.consul:80 with --add-host api.mesh.consul:172.18.0.1" in added
    node.until("call api.from.shop.mesh.consul", "access denied")
    node.run(CONTAINER)
    node.until("$inside curl -sS -m 10 172.18.0.1", "access denied")
    assert "served" in node.run("call api.mesh.consul")
    node.run("proconsul intention create shop api")
    node.until("$inside curl -sS -m 10 172.18.0.1", "served")


def _check_change_cuts_no_connection(node: Node) -> None:
    _add(node, "job -upstream api,shop", starts=False)
    node.until("call shop.mesh.consul", "served shop.mesh.consul")
    address = node.run("awk '/ shop.mesh/ {print $1}' own/hosts")
    node.run(f"exec 7<>/dev/tcp/127.0.0.1/20002 8<>/dev/tcp/{address}/80")
    _add(node, "job -upstream api,shop,job:5000 -tag new -upstream-bind 127.0.0.9", starts=False)
    node.until("call 127.0.0.9:20002", "served")
    for descriptor in (7, 8):
        request = rf"printf 'GET / HTTP/1.0\r\n\r\n' >&{descriptor}; cat <&{descriptor}"
        assert "served" in node.run(request)
    statistics = node.run("curl -s --unix-socket $(find own -type s -path '*job*') localhost/stats")
    assert "listener_manager.listener_modified: 0" in statistics
