"""What the copy of an operator's files supplies, and what it never brings back (see `config.last_good`)."""

import re
from pathlib import Path

import pytest

from proconsul.app.fallback import ConfigFallback
from proconsul.config.last_good.credentials import is_credential
from proconsul.config.last_good.directory import ConfigDirectory
from proconsul.config.last_good.record import LastGood
from proconsul.config.schema import SETTINGS
from proconsul.config.sources import parse_text
from proconsul.host.own_files import is_generated
from proconsul.settings.agent import AgentConfig
from proconsul.util.errors import ConfigError

TYPO = "\nports {"
TOKEN = 'acl {\n tokens {\n default = "old"\n }\n}'
ADDED = '{"service": {"name": "a", "meta": {"managed-by": "proconsul"}}}'
S3 = """snapshot_agent { aws_storage {
  s3_bucket = "b"
  s3_region = "r"
  access_key_id = "id"
  secret_access_key = "old"
} }"""


def load(
    path: Path, copy: str, present: dict[str, str], reloaded: str = "", file: str = "local.hcl"
) -> AgentConfig:
    """`copy` and `reloaded` are the earlier contents of `file`."""
    agent = f"""data_dir = "{path}/data"
        bind_addr = "127.0.0.1"
        server = true
        acl {{ enabled = true, default_policy = "deny" }}
        snapshot_agent {{}}"""
    for name, text in {"agent.hcl": agent, **present}.items():
        (path / name).write_text(text)
    record = LastGood({file: copy}, {file: reloaded or copy})
    return ConfigDirectory([f"-config-dir={path}"], path, is_generated).load_copy(record).config


@pytest.mark.parametrize(
    ("present", "token"),
    [
        ({"local.hcl": TOKEN + TYPO}, "old"),
        ({"local.hcl": TOKEN, "other.hcl": TYPO}, "old"),
        ({"local.hcl": TOKEN.replace("old", "new"), "other.hcl": TYPO}, "new"),
        ({"local.hcl": TOKEN, "z.hcl": TOKEN.replace("old", "new")}, "new"),
        ({"local.hcl": TOKEN + TYPO, "secrets.hcl": TOKEN.replace("old", "new")}, "new"),
        ({"local.hcl": TOKEN.replace("old", "older") + TYPO}, ""),
        ({"local.hcl": TOKEN.replace("default", "# default") + TYPO}, ""),
        ({"local.hcl": TOKEN.replace("default", "// default") + TYPO}, ""),
        ({"local.hcl": f"/*\n{TOKEN}"}, ""),
        ({"local.hcl": TOKEN.replace("default", "agent") + TYPO}, ""),
        ({"local.hcl": "", "other.hcl": TYPO}, ""),
        ({"other.hcl": TYPO}, ""),
    ],
)
def test_a_token_is_used_only_if_the_present_files_have_it(
    tmp_path: Path, present: dict[str, str], token: str
) -> None:
    assert load(tmp_path, TOKEN, present).acl.tokens.default == token


@pytest.mark.parametrize("is_kept", [True, False])
def test_a_default_that_allows_is_treated_like_a_token(tmp_path: Path, is_kept: bool) -> None:
    allow = 'default_intention_policy = "allow"\nacl { default_policy = "allow" }'
    acl = load(tmp_path, allow, {"local.hcl": (allow if is_kept else "") + TYPO}).acl
    assert acl.allows_by_default == acl.allows_calls_by_default == is_kept


def test_a_service_gets_only_its_own_present_token(tmp_path: Path) -> None:
    copy = 'services = [{ name = "a", port = 1, token = "1" }, { name = "b", token = "2" }]'
    present = 'services = [{ name = "c", token = "3" }, { name = "a", port = 2, token = "4" }]'
    services = load(tmp_path, copy, {"local.hcl": present}).service_definitions
    assert list(services) == [{"Name": "a", "Port": 1, "Token": "4"}, {"Name": "b"}]


def test_a_new_key_that_is_the_mistake_is_left_out(tmp_path: Path) -> None:
    config = load(tmp_path, TOKEN, {"local.hcl": f'{TOKEN}\nencrypt = "short"'})
    assert config.encrypt.key is None
    assert config.acl.tokens.default == "old"


@pytest.mark.parametrize("key", ["old", "new"])
def test_no_snapshot_is_saved_without_its_present_keys(tmp_path: Path, key: str) -> None:
    config = load(tmp_path, "", {"local.hcl": S3.replace("old", key) + TYPO}, reloaded=S3)
    assert config.snapshot_agent.enabled == (key == "old")


def test_generated_files_are_the_present_ones_and_new_own_files_are_left_out(
    tmp_path: Path,
) -> None:
    present = {
        "service-a.json": ADDED,
        "b.hcl": 'service { name = "b" }',
        "local.hcl": TYPO,
    }
    assert [row["Name"] for row in load(tmp_path, "", present).service_definitions] == ["a"]


@pytest.mark.parametrize(
    ("present", "names"),
    [('{"service": ', ["own"]), ('{"service": {"title": "own"}}', ["own"]), (ADDED, ["a"])],
)
def test_an_operators_file_has_a_copy_even_if_it_is_named_like_a_generated_one(
    tmp_path: Path, present: str, names: list[str]
) -> None:
    own = '{"service": {"name": "own"}}'
    config = load(tmp_path, own, {"service-a.json": present}, file="service-a.json")
    assert [row["Name"] for row in config.service_definitions] == names


@pytest.mark.parametrize("broken", [ADDED[:-1], ADDED.replace("name", "title")])
def test_a_broken_file_of_services_add_is_left_out(tmp_path: Path, broken: str) -> None:
    assert not load(tmp_path, "", {"service-a.json": broken}).service_definitions


@pytest.mark.parametrize(
    "line",
    [
        "token = 6a1253d2-1785-24fd-91c2-f8e78c745511 }",
        "encrypt = pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s=",
        "password = hunter2",
        'password "hunter2"',
    ],
)
def test_the_finding_has_only_the_position_of_a_syntax_error(tmp_path: Path, line: str) -> None:
    with pytest.raises(ConfigError) as caught:
        parse_text(line, "hcl", "local.hcl")
    fallback = ConfigFallback(ConfigDirectory([], tmp_path, is_generated), tmp_path)
    fallback.use_copy(load(tmp_path, "", {}), str(caught.value), are_files_valid=False)
    assert re.search(r"failed to parse local\.hcl: At 1:\d+$", fallback.fault)


def test_a_reload_vouches_only_for_the_settings_that_it_applies(tmp_path: Path) -> None:
    reloaded = 'log_level = "debug"\nports { dns = 2 }'
    config = load(tmp_path, "ports { dns = 1 }", {"local.hcl": TYPO}, reloaded)
    assert (config.log.level.lower(), config.ports.dns) == ("debug", 1)


def test_every_secret_setting_counts_as_a_credential() -> None:
    secret = (field for field in SETTINGS.values() if field.options.secret)
    keys = {key for field in secret for key in field.keys}
    others = {key for key in keys if not any(map(is_credential, key.split(".")))}
    paths = {"key_file", "tls.defaults.key_file"}
    assert others == paths | {"services", "checks", "watches", "connect.ca_config"}
