"""`machines withdraw` and `revoke` with real agents and Envoys in two datacenters (docs/design/envoy.md)."""

import re
import time
from pathlib import Path

import pytest

from tests.e2e.setup_federation import CALL, Node, setup_federation

pytestmark = [pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(600)]

ENDED_S = 5
HELLO = "hello from dc2"
JOB_CALL = "curl -sS -m 10 localhost:5001"
ADD = "proconsul services add job -dir own -port 8082 -upstream api.dc2:5001"
STEAL = (
    'curl -sS -H "X-Consul-Token: $(cat own/config/tokens/service-job)"'
    " localhost:8500/v1/agent/connect/ca/leaf/job | python -c 'import json, sys;"
    ' leaf = json.load(sys.stdin); print(leaf["CertPEM"] + leaf["PrivateKeyPEM"])\''
)
POOL = """import socket, sys, time
REQUEST = b"GET / HTTP/1.1\\r\\nHost: db\\r\\n\\r\\n"
while not sys.argv[1:]:
    sys.stdout.buffer.write(REQUEST)
    sys.stdout.flush()
    time.sleep(0.5)
connection = socket.create_connection(("127.0.0.1", int(sys.argv[1])))
try:
    while connection.send(REQUEST) and not time.sleep(0.5) and (data := connection.recv(4096)):
        print(data, flush=True)
finally:
    print("closed", flush=True)"""
"""Keeps one connection to a port busy. Without a port, it writes the requests to its output."""


def is_admitted(leaf: str, callee: Node) -> bool:
    callee.run(f"cat > stolen.pem <<END\n{leaf}\nEND")
    call = f"curl -sSk -m 10 --http1.1 --cert stolen.pem https://{callee.shell.address}:21000"
    return HELLO in callee.shell.tries(call)[0]


def test_envoy_refuses_a_withdrawn_certificate_also_after_a_new_grant(tmp_path: Path) -> None:
    with setup_federation(
        tmp_path, {"s1": "server,gateway"}, {"t1": "server,gateway"}
    ) as federation:
        caller = federation.web
        caller.run("proconsul intention create job api; proconsul machines grant s1 job")
        sidecar = re.findall(r"connect envoy .*", caller.run(ADD))[0]
        caller.run(f"(unset CONSUL_HTTP_TOKEN; proconsul {sidecar} > job.log 2>&1 &)")
        caller.until(JOB_CALL, HELLO)
        old = caller.run(STEAL)
        assert is_admitted(old, federation.api)

        caller.run("proconsul machines withdraw s1 job")
        time.sleep(ENDED_S)
        assert not is_admitted(old, federation.api)
        assert HELLO not in caller.shell.tries(JOB_CALL)[0]
        assert HELLO in caller.run(CALL)

        caller.run(f"proconsul machines grant s1 job; {ADD}")
        assert is_admitted(caller.run(STEAL), federation.api)
        assert not is_admitted(old, federation.api)


def test_callers_close_their_connections_to_a_thief_who_keeps_them_open(tmp_path: Path) -> None:
    with setup_federation(
        tmp_path, {"s1": "server,gateway"}, {"t1": "server,gateway", "c2": "client"}
    ) as federation:
        caller = federation.web
        thief = federation.api
        thief.run("proconsul machines grant dc2/c2 db")
        thief.add_service("db -port 8080")
        caller.run("proconsul machines grant s1 job")
        for callee in ("db", "api"):
            caller.run(f"proconsul intention create job {callee}")
        caller.add_service("job -port 8082 -upstream db.dc2:5001 -upstream api.dc2:5002")
        caller.run(
            "(proconsul connect proxy -service job -upstream db.dc2:5003 > proxy.log 2>&1 &)"
        )
        caller.run(f"cat > pool.py <<'END'\n{POOL}\nEND")
        for port in (5001, 5002, 5003):
            caller.until(f"curl -sS -m 10 localhost:{port}", HELLO)
            caller.run(f"(python pool.py {port} > {port}.log 2>&1 &)")
        dial = "proconsul connect dial -service job db.dc2"
        caller.run(f"(python pool.py | ({dial}; echo closed) > dial.log 2>&1 &)")
        caller.until(
            "cat {5001,5002,5003,dial}.log >&2 && ! grep -L hello {500?,dial}.log | grep ."
        )

        def closed() -> set[str]:
            time.sleep(ENDED_S)
            return set(
                re.findall(r"(\w+)\.log", caller.run("grep -l closed {500?,dial}.log; true"))
            )

        assert not closed()
        thief.stop("agent", signal="KILL")  # Its Envoys keep what they have.
        caller.run("proconsul machines withdraw dc2/c2 db")
        assert closed() == {"5001", "5003", "dial"}
        caller.run("proconsul machines revoke dc2/c2")
        assert closed() == {"5001", "5002", "5003", "dial"}
