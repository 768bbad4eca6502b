"""A field that is declared through a `type` alias is the same as one that is written out."""

from typing import Annotated, Any, Literal

import msgspec
import pytest
from msgspec import UNSET, Meta, Struct, UnsetType

from proconsul.compat.capabilities import Capability
from proconsul.domain.fields import Later, Tag, declared_fields
from proconsul.settings.declare import Setting, SettingGroup, declarations
from proconsul.util.type_aliases import expand_aliases

type Secret = Annotated[str, Tag.NO_JSON, Capability.TEMPLATED_POLICIES]
type Hidden = Annotated[Secret, Tag.NO_FILTER]
type Count = Annotated[int, Meta(ge=0)]
type Index[Value, Key] = dict[Key, Value]
type Verb = Literal["get", "set"]
type Password = Annotated[str, Setting(secret=True)]


def test_tags_and_capabilities_behind_aliases_are_kept() -> None:
    class Row(Struct):
        secret: Secret = ""
        hidden: Hidden = ""
        later: Annotated[Later[Count], Tag.NO_TXN] = UNSET

    assert [(field.type, field.tags, field.needs) for field in declared_fields(Row)] == [
        (str, Tag.NO_JSON, Capability.TEMPLATED_POLICIES),
        (str, Tag.NO_JSON | Tag.NO_FILTER, Capability.TEMPLATED_POLICIES),
        (
            Annotated[int, Meta(ge=0)] | UnsetType | None,
            Tag.OMIT_EMPTY | Tag.NO_TXN,
            Capability.SCHEMA_1_16,
        ),
    ]


def test_a_constraint_behind_an_alias_still_holds() -> None:
    class Row(Struct):
        counts: list[Count]

    with pytest.raises(msgspec.ValidationError, match=">= 0"):
        msgspec.convert([-1], declared_fields(Row)[0].type)


def test_a_setting_behind_an_alias_stays_secret() -> None:
    class Mail(SettingGroup, frozen=True):
        password: Password = ""

    (password,) = declarations(Mail)
    assert (password.type, password.options.secret) == (str, True)


@pytest.mark.parametrize(
    ("annotation", "written_out"),
    [
        (Index[Verb, str], dict[str, Literal["get", "set"]]),
        (tuple[Verb, ...] | None, tuple[Literal["get", "set"], ...] | None),
        (list[Index[int, Verb]], list[dict[Literal["get", "set"], int]]),
        (dict[str, Any], dict[str, Any]),
    ],
)
def test_an_alias_is_expanded_at_any_depth(annotation: Any, written_out: Any) -> None:
    assert expand_aliases(annotation) == written_out
