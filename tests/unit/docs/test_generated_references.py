"""The pages in docs/reference are complete and current. test_documented_api.py tries them on agents."""

import json
import re
from collections.abc import Iterable
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

from proconsul.app.watches import parse_plans
from proconsul.config import unused
from proconsul.config.load import load_config
from proconsul.domain.acl.rules import Resource
from proconsul.domain.api import watches
from proconsul.domain.mesh.ca import config as ca_config
from proconsul.domain.mesh.config_entries.kinds import MeshConfigEntry
from proconsul.settings.declare import SettingGroup, declarations
from scripts.references import settings
from scripts.references.markdown import SOURCE, DescriptionError
from scripts.references.pages import FOLDER, pages
from scripts.references.structs import FieldTables
from tests.support.setting_effects import built_with, effect

NOT_VARIED = (
    "auto_config",
    "raft_protocol",
    "audit.*.type",
    "audit.*.format",
    "audit.*.delivery_guarantee",
)
"""No sample is a valid change of these."""


def is_below(key: str, patterns: Iterable[str]) -> bool:
    return any(fnmatchcase(f"{key}.", f"{pattern}.*") for pattern in patterns)


def page(name: str) -> str:
    return (FOLDER / f"{name}.md").read_text(encoding="utf-8")


def in_source(pattern: str, *globs: str) -> set[str]:
    paths = (path for glob in globs for path in SOURCE.glob(glob))
    return {found for path in paths for found in re.findall(pattern, path.read_text())}


@pytest.mark.ci
def test_everything_is_described_and_the_pages_are_current() -> None:
    stale = [path.name for path, content in pages().items() if page(path.stem) != content]
    assert not stale, "run `make references`"


def test_a_new_setting_needs_a_description() -> None:
    class Gopher(SettingGroup, frozen=True):
        gopher_port: int = 70

    with pytest.raises(DescriptionError, match="describe gopher_port in a docstring"):
        settings.describe(*declarations(Gopher))


def test_a_new_field_needs_a_description() -> None:
    class Colourful(MeshConfigEntry, frozen=True):
        colour: str = ""

    with pytest.raises(DescriptionError, match=r"\[Colourful\]: describe colour"):
        list(FieldTables().render(Colourful, ""))


def test_writing_a_documented_default_changes_nothing() -> None:
    changing = [
        setting.key
        for setting in settings.settings()
        if setting.default.startswith("`")
        and setting.key != "bind_addr"  # `built_with` sets it
        # Writing `false` there accepts an open server port, as their description says.
        and setting.key not in ("tls.defaults.verify_incoming", "verify_incoming_rpc")
        and built_with(setting.key, json.loads(setting.default.strip("`")))
        != built_with(setting.key)
    ]
    assert changing == []


def test_settings_have_the_effect_that_the_page_promises() -> None:
    for setting in settings.settings():
        if not is_below(setting.key, NOT_VARIED):
            changes = effect(setting.key)
            assert any(changes), setting.key
            assert setting.reloadable is not bool(changes.needs_restart), setting.key


def test_ignored_settings_have_no_effect() -> None:
    ignored = [*settings.ignored(), *unused.WITHOUT_EFFECT]
    assert [key for key in settings.TYPES if is_below(key, ignored) and any(effect(key))] == []


def test_the_examples_of_configuration_files_are_valid(tmp_path: Path) -> None:
    examples = re.findall(r"(?s)```hcl\n(.*?)```", page("settings") + page("services"))
    (tmp_path / "agent.hcl").write_text("".join(examples))
    config, _ = load_config([f"-config-dir={tmp_path}"], to_run_here=False)
    assert len(config.service_definitions) == len(parse_plans(config.watches, has_http=True)) == 1


def test_every_query_parameter_that_a_handler_reads_is_documented() -> None:
    used = in_source(
        r'req\.(?:first|has|uint64|params\.get)\("([\w-]+)"', "interfaces/http/**/*.py"
    )
    api = "".join(page(path.stem) for path in FOLDER.glob("http-*.md"))
    assert used - set(re.findall(r"`\??([\w-]+)[`=]", api)) == {"seperator"}


def test_every_key_of_a_proxys_config_is_documented() -> None:
    folders = [
        f"mesh/{name}/*.py" for name in ("envoy", "proxycfg", "envoy_process", "builtin_proxy")
    ]
    used = in_source(r'\.(?:texts?|number|flag|seconds|block)\("(\w+)"', *folders)
    used |= in_source(r'"(envoy_(?:gateway_\w+|\w+_(?:json|url|tpl)))"', *folders)
    assert "handshake_timeout_ms" in used
    used.remove("grpc_tls_port")  # a key of a server's metadata
    assert used - set(re.findall(r"`(\w+)`", page("services"))) == set()


def test_the_settings_of_the_ca_are_documented_with_their_defaults() -> None:
    rows = dict(re.findall(r"(?m)^\| `([A-Z]\w+)` \| \w+ \| (\S+) \|", page("settings")))
    assert rows.keys() == in_source(r'get\("(\w+)"\)', "domain/mesh/ca/config.py")
    defaults = {key: json.loads(cell.strip("`")) for key, cell in rows.items() if "`" in cell}
    assert ca_config.parse(defaults) == ca_config.parse({})


def test_all_watches_and_acl_resources_are_documented() -> None:
    section = page("settings").partition("\n## Watches\n")[2]
    missing = {kind for kind in watches._MAKERS if f"`{kind}`" not in section}
    assert missing == {"connect_roots", "connect_leaf"}  # only the command has them
    assert all(f"`{resource.name.lower()}_prefix`" in page("acl-rules") for resource in Resource)
