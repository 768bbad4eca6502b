"""A setting is declared once, and nothing copies it."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import proconsul
from proconsul.server.config import ServerConfig
from proconsul.settings.agent import AgentConfig

SOURCE = Path(proconsul.__file__).parent
DECLARATION = '''
    txt_limit: Annotated[int, Setting(rule=NOT_NEGATIVE, dev=2, deprecated="txt_max")] = 8
    """The most TXT records in an answer."""
'''
PROGRAM = """
import asyncio, sys
import proconsul.settings
proconsul.settings.__path__ = [sys.argv[1]]

from proconsul.agent.tokens import AgentTokens
from proconsul.app import build, dns
from proconsul.config.debug_config import debug_config
from proconsul.config.errors import SettingError
from proconsul.config.load import load_config
from proconsul.config.reload import with_reloaded
from scripts.references.settings import render

def load(*flags):
    return load_config(["-node=a", "-bind=127.0.0.1", "-data-dir=/nonexistent", *flags])

old, new = load().config, load("-hcl=dns_config { txt_limit = 3 }").config
server = build.server_config(build.runtime_config(old, AgentTokens()))
print("default", server.dns.txt_limit, "dev", load("-dev").config.dns.txt_limit)
print("reloaded", with_reloaded(server, new).dns.txt_limit)
print("used", asyncio.run(dns.dns_settings(new)).options.txt_limit)
print("shown", debug_config(new)["DNSTxtLimit"])
print(*load("-hcl=txt_max = 1").warnings)
for value in ("-1", "true"):
    try:
        load("-hcl=dns_config { txt_limit = %s }" % value)
    except SettingError as error:
        print(error.message)
print(next(row for block in render() for row in block.splitlines() if "txt_limit" in row))
"""


def files_with(pattern: str) -> set[str]:
    paths = (path for path in SOURCE.rglob("*.py") if re.search(pattern, path.read_text()))
    return {str(path.relative_to(SOURCE)) for path in paths}


@pytest.mark.ci
def test_a_made_up_setting_works_everywhere_from_one_declaration(tmp_path: Path) -> None:
    settings = shutil.copytree(SOURCE / "settings", tmp_path / "settings")
    (settings / "dns.py").write_text((settings / "dns.py").read_text() + DECLARATION)
    command = [sys.executable, "-c", PROGRAM, settings]
    output = subprocess.check_output(command, cwd=Path(__file__).parents[3], encoding="utf-8")
    assert output.splitlines() == [
        "default 8 dev 2",
        "reloaded 3",
        "used 3",
        "shown 3",
        "The 'txt_max' field is deprecated. Use the 'dns_config.txt_limit' field instead.",
        "dns_config.txt_limit cannot be -1. Must be greater than or equal to zero",
        "'dns_config.txt_limit' expected type 'int', got 'bool'",
        "| **`dns_config.txt_limit`**<br>int · default: `8` · reloadable"
        " | The most TXT records in an answer |",
    ]


def test_a_setting_is_named_only_where_it_is_declared_and_used() -> None:
    assert files_with("a_record_limit") == {"settings/dns.py", "interfaces/dns/resolver.py"}


def test_running_agents_have_no_copies_of_settings() -> None:
    assert set(ServerConfig.__struct_fields__) - set(AgentConfig.__struct_fields__) == {
        "identity", "default_token", "replication_token", "lan", "wan", "rpc_tls", "reconcile_s",
        "federation_anti_entropy", "dns_token",
    }  # fmt: skip


def test_subsystems_ask_the_identity_for_the_primary_because_a_promotion_changes_it() -> None:
    readers = files_with(
        r"(context\.config|api\.config|agent\.settings)\.(is_primary|primary_datac)"
    )
    assert readers == set()


def test_servers_use_the_state_directory_because_dev_mode_has_none() -> None:
    assert files_with(r"context\.config\.data_(dir|path)") == set()


@pytest.mark.ci
def test_no_group_is_mistaken_for_its_switch() -> None:
    groups = "acl|agent_ca|audit|auto_config|auto_encrypt|connect|ui"
    assert files_with(rf"\b(if|not|and|or) \(?[\w.]*config\.({groups})[ :)\n]") == set()
