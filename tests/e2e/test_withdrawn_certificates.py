"""`machines withdraw` with real agents and Envoys in two datacenters (docs/design/envoy.md)."""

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
