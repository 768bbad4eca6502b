"""A directory of config entries through a client agent, with TLS and a token that may do no more."""

from pathlib import Path

import pytest

from tests.interop.acl_support import call, cli
from tests.interop.agent_support import OURS
from tests.interop.login_support import acl, run, secure_client

pytestmark = pytest.mark.ci

RULES = """
operator = "write"
service_prefix "" { policy = "write", intentions = "write" }
"""
INTENTIONS = """
Kind = "service-intentions"
Name = "db"
Sources = [{ Name = "web", Action = "allow" }]
"""


def test_a_directory_is_applied_and_does_not_undo_an_urgent_change(tmp_path: Path) -> None:
    policy = tmp_path / "policy"
    with secure_client(tmp_path) as agent:
        acl(agent, "policy create -name deploy", "-rules", RULES)
        token = acl(agent, "token create -policy-name deploy")["SecretID"]

        def config(*arguments: str) -> int:
            return cli(agent, OURS, "config", *arguments, "-token", token, str(policy))[0]

        def is_allowed() -> bool:
            return cli(agent, OURS, "intention", "check", "web", "db")[0] == 0

        assert config("export") == 0
        (policy / "db.hcl").write_text(INTENTIONS)
        assert (config("diff"), is_allowed()) == (1, False)
        assert (config("apply"), config("diff"), is_allowed()) == (0, 0, True)

        run(agent, "intention create -replace -deny web db")
        assert config("apply") != 0
        assert not is_allowed()
        assert (config("apply", "-force"), is_allowed()) == (0, True)

        (policy / "db.hcl").unlink()
        assert config("apply", "-prune", "-yes") == 0
        assert call(agent, "GET", "/v1/config/service-intentions/db")[0] == 404
