"""A Spring Boot 4 application with Spring Cloud Consul 5. Java's client offers `Upgrade: h2c` in requests."""

import shutil
import subprocess
from functools import partial
from pathlib import Path

import pytest

from tests.interop.acl_support import call_json
from tests.interop.agent_support import until
from tests.interop.programs_support import denying_client, fetch, running, token_for
from tests.support import peers

pytestmark = [pytest.mark.peer, pytest.mark.timeout(900), pytest.mark.nightly]

RULES = """
node_prefix "" { policy = "read" }
service "shop" { policy = "write" }
service "stock" { policy = "read" }
key_prefix "config/" { policy = "read" }
"""
GREETING = "/v1/kv/config/shop/greeting"


def test_a_spring_application_registers_discovers_and_reads_its_configuration(
    tmp_path: Path,
) -> None:
    home = shutil.copytree(Path(__file__).with_name("spring"), tmp_path / "shop")
    subprocess.run(
        [peers.maven(), "-q", "-B", "compile", "dependency:copy-dependencies"], cwd=home, check=True
    )
    with denying_client(tmp_path) as agent:
        stock = {"Name": "stock", "Address": "127.0.0.9", "Port": 81}
        call_json(agent, "PUT", "/v1/agent/service/register", stock)
        call_json(agent, "PUT", GREETING, "hello")
        token = token_for(agent, RULES)
        show = partial(fetch, agent.address, 8080)
        command = [
            "java", "-cp", f"{home}/target/classes:{home}/target/dependency/*", "shop.Shop",
            "--spring.application.name=shop", "--spring.config.import=consul:",
            f"--server.address={agent.address}", f"--spring.cloud.consul.host={agent.address}",
            f"--spring.cloud.consul.discovery.hostname={agent.address}",
            f"--spring.cloud.consul.discovery.acl-token={token}",
            f"--spring.cloud.consul.config.acl-token={token}",
        ]  # fmt: skip
        with running(command, tmp_path / "log") as application:
            (row,) = until(
                lambda: call_json(agent, "GET", "/v1/health/service/shop?passing"),
                timeout_s=180,
                interval_s=0.5,
            )
            assert (row["Service"]["Port"], len(row["Checks"])) == (8080, 2)
            assert show("/stock") == (200, '["http://127.0.0.9:81"]')
            assert show("/greeting") == (200, "hello")
            call_json(agent, "PUT", GREETING, "welcome")
            until(lambda: show("/greeting") == (200, "welcome"), timeout_s=240, interval_s=0.5)
            application.terminate()
            until(lambda: not call_json(agent, "GET", "/v1/health/service/shop"))
