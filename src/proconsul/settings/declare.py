'''How a setting is declared: as a field of a `SettingGroup`, with a type, a default and a docstring.

    class Gopher(SettingGroup, frozen=True):
        block = Block("gopher.{}", debug="Gopher{}")

        timeout_s: Annotated[float, Setting(rule=POSITIVE, reloadable=True)] = 5.0
        """How long a request may take."""

This declares the key `gopher.timeout`, which `DebugConfig` shows as `GopherTimeout`. A name that ends with
`_s` is a duration in seconds. `Setting` is needed only for what the block does not say.

The docstring is the Markdown of the reference page. If the default is computed, it ends with "Default: ...".
A key outside of any block is listed under the last comment "# Topic: ..." above it.
'''

from collections.abc import Callable, Iterator
from copy import replace
from functools import cache
from typing import Annotated, Any, ClassVar, NamedTuple, get_args, get_origin, override

from msgspec import Struct

from proconsul.settings.rules import Rule
from proconsul.util.naming import go_name
from proconsul.util.type_aliases import expand_aliases


class Block(NamedTuple):
    """The options that the settings of a group have unless they state their own. `{}` is the field's name."""

    key: str = "{}"
    debug: str = "{}"
    reloadable: bool = False
    rule: Rule | None = None
    secret: bool = False


class Setting(Struct, frozen=True, eq=False):
    """The options of one field. Those that are left out come from the block, if it has them."""

    key: str | None = None
    """The dotted key in files."""
    alias: str = ""
    """An older key, which counts unless `key` is set."""
    deprecated: str = ""
    """A still older key, whose use causes a warning."""
    written_as: Any = None
    """The type in files, if it is not that of the field."""
    default_if: Callable[[Any], bool] | None = None
    """Recognises values that stand for the default."""
    rule: Rule | None = None
    """Checks and normalises a value. Rules about several settings are in `config.validate`."""
    dev: Any = None
    """The default with `-dev`."""
    debug: str | None = None
    """The dotted name in `DebugConfig`, or "" to leave the field out."""
    reloadable: bool | None = None
    secret: bool = False
    """Keeps the value out of `repr` and `DebugConfig`."""
    inputs: tuple[type[SettingGroup], ...] = ()
    """The groups from which a derived field is computed."""


def derived(*inputs: type[SettingGroup], debug: str | None = "", secret: bool = False) -> Setting:
    """Marks a field that has no key. It is constant, or `config.build` computes it."""
    return Setting("", debug=debug, secret=secret, inputs=inputs)


class SettingGroup(Struct, frozen=True):
    """Settings that belong together. A field is a setting, a derived value or another group."""

    block: ClassVar[Block] = Block()

    @override
    def __repr__(self) -> str:
        names = [field.name for field in declarations(type(self)) if not field.options.secret]
        values = ", ".join(f"{name}={getattr(self, name)!r}" for name in names)
        return f"{type(self).__name__}({values})"


class Declaration(NamedTuple):
    """A field, with the options of its block applied."""

    group: type[SettingGroup]
    name: str
    type: Any
    keys: tuple[str, ...]
    """The present key and then the older ones. A derived field has none."""
    debug: str
    reloadable: bool
    options: Setting

    @property
    def default(self) -> Any:
        return getattr(self.group(), self.name)

    @property
    def is_duration(self) -> bool:
        return self.name.endswith("_s")

    @property
    def is_group(self) -> bool:
        return isinstance(self.type, type) and issubclass(self.type, SettingGroup)


_PLAIN = Setting()


@cache
def declarations(group: type[SettingGroup]) -> tuple[Declaration, ...]:
    """Returns the fields of a group, in their order."""
    hints: dict[str, Any] = {}
    for base in reversed(group.__mro__):
        hints |= getattr(base, "__annotations__", {})
    return tuple(
        _declaration(group, name, expand_aliases(hints[name])) for name in group.__struct_fields__
    )


def _declaration(group: type[SettingGroup], name: str, hint: Any) -> Declaration:
    type_, options = get_args(hint) if get_origin(hint) is Annotated else (hint, _PLAIN)
    block = group.block
    stem = name.removesuffix("_s")
    key = (block.key if options.key is None else options.key).format(stem)
    return Declaration(
        group=group,
        name=name,
        type=options.written_as or type_,
        keys=tuple(filter(None, (key, options.alias, options.deprecated))),
        debug=(block.debug if options.debug is None else options.debug).format(go_name(stem)),
        reloadable=block.reloadable if options.reloadable is None else options.reloadable,
        options=replace(
            options, rule=options.rule or block.rule, secret=options.secret or block.secret
        ),
    )


def settings_in(group: type[SettingGroup]) -> Iterator[Declaration]:
    """Yields the fields that have a key, also of nested groups and of the inputs of derived fields."""
    for field in declarations(group):
        for source in field.options.inputs:
            yield from settings_in(source)
        if field.keys:
            yield from settings_in(field.type) if field.is_group else [field]
