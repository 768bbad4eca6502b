"""Each switch of the product is in the profile with everything on, or is left out for a reason."""

import tomllib
from collections.abc import Iterator
from pathlib import Path

from msgspec import inspect

from proconsul.cli.enrolment.invitations import invite
from proconsul.cli.setup.command import run as setup
from proconsul.domain.mesh.config_entries.extensions import scope
from proconsul.domain.mesh.config_entries.kinds import ENTRY_TYPES
from proconsul.settings.agent import AgentConfig
from proconsul.settings.declare import settings_in
from tests.support.everything import options
from tests.support.everything.options import OPTIONS
from tests.support.histories.generator import generate

LEFT_OUT = tomllib.loads(Path(options.__file__).with_name("left_out.toml").read_text())


def switches() -> Iterator[str]:
    """Yields all that an operator can turn on for an agent, a site or the whole mesh."""
    for setting in settings_in(AgentConfig):
        if setting.type is bool or not setting.default or setting.default in (-1, "disabled"):
            yield setting.keys[0]
    yield from ENTRY_TYPES
    for kind in ("mesh", "proxy-defaults"):
        yield from (f"{kind} {path}" for path in _paths(inspect.type_info(ENTRY_TYPES[kind])))
    names = (value for value in vars(scope).values() if isinstance(value, str))
    yield from (name for name in names if name.startswith("builtin/"))
    for name, command in (("setup", setup), ("invite", invite)):
        yield from (f"{name} -{flag.name}" for flag in command.flags if flag.is_bool)


def _paths(info: inspect.Type) -> Iterator[str]:
    """Yields the dotted names of the innermost fields of a struct, which may be optional."""
    for member in getattr(info, "types", (info,)):
        for field in getattr(member, "fields", ()):
            inner = [f"{field.encode_name}.{path}" for path in _paths(field.type)]
            yield from inner or [field.encode_name]


def turned_on() -> Iterator[str]:
    for option in OPTIONS.values():
        yield from (*option.settings, *option.server_settings, *option.uses)
        yield from (f"mesh {path}" for path in option.mesh)
        yield from (f"proxy-defaults {path}" for path in option.proxy_defaults)


def test_a_new_switch_is_in_the_list_of_optional_features() -> None:
    left_out = {name for names in LEFT_OUT.values() for name in names}
    assert set(switches()) - set(turned_on()) == left_out, (
        "add it to OPTIONS in tests/support/everything/options.py, or to left_out.toml beside it"
    )


def test_histories_have_each_feature_both_on_and_off() -> None:
    drawn = [generate(seed, 0).with_random_features().features for seed in range(20)]
    for name, option in OPTIONS.items():
        assert option.is_layout or {name in features for features in drawn} == {True, False}
