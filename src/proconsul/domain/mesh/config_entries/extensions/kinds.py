"""Decodes and validates the arguments of any extension. Import it lazily, since few agents need it."""

from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import astuple

from proconsul.domain.catalog.bounds import size_of
from proconsul.domain.catalog.types import EnvoyExtension
from proconsul.domain.catalog.validate import free_form_problem
from proconsul.domain.golang.weak_decode import WeakDecodeError, weak_decode
from proconsul.domain.mesh.config_entries.extensions import scope
from proconsul.domain.mesh.config_entries.extensions.arguments import (
    ArgumentBlock,
    ExtensionArguments,
)
from proconsul.domain.mesh.config_entries.extensions.ext_authz import AuthzArguments
from proconsul.domain.mesh.config_entries.extensions.otel import OtelArguments
from proconsul.domain.mesh.config_entries.extensions.programs import LuaArguments, WasmArguments
from proconsul.domain.mesh.config_entries.extensions.property_override import OverrideArguments
from proconsul.domain.mesh.config_entries.extensions.versions import satisfies
from proconsul.util import unsupported
from proconsul.util.goquote import go_quote

EXTENSIONS_MAX = 32
ARGUMENTS_CHARS_MAX = 128 << 10
"""The limits for one entry. Each registration and each filter chain of a proxy repeats its extensions."""
_TYPES: Mapping[str, type[ExtensionArguments]] = {
    scope.LUA: LuaArguments,
    scope.EXT_AUTHZ: AuthzArguments,
    scope.WASM: WasmArguments,
    scope.PROPERTY_OVERRIDE: OverrideArguments,
    scope.OTEL_LOGGING: OtelArguments,
}


def parse_arguments(extension: EnvoyExtension) -> ExtensionArguments:
    """Returns the arguments of a valid extension. Raises ValueError with the first problem."""
    given = extension.arguments or {}
    if scope.WITHHELD_ARGUMENT in given:
        raise ValueError(
            "a branch gets it only if Meta.branches of its config entry names the branch"
        )
    if extension.name == unsupported.LAMBDA_EXTENSION:
        raise ValueError(unsupported.LAMBDA)
    if extension.name not in _TYPES:
        raise ValueError(f"Name must be one of {', '.join(_TYPES)}")
    if odd := free_form_problem(given, "Arguments"):
        raise ValueError(odd.reason)
    if len({str(key).lower().replace("_", "") for key in given}) < len(given):
        raise ValueError("an argument is given in two spellings, so remove one")
    for constraints in (extension.consul_version, extension.envoy_version):
        satisfies((), constraints)
    try:
        arguments, unknown = weak_decode(given, _TYPES[extension.name])
    except (WeakDecodeError, OverflowError, TypeError) as error:
        raise ValueError(" ".join(str(error).split())) from None
    if unknown:
        reason = unsupported.explain_path(unknown[0]) or "correct or remove it"
        raise ValueError(f"unknown argument {go_quote(unknown[0])}: {reason}")
    for problem in _block_problems(arguments, "Arguments"):
        raise ValueError(problem)
    return arguments


def _block_problems(value: object, path: str) -> Iterator[str]:
    if isinstance(value, list):
        for index, item in enumerate(value):
            yield from _block_problems(item, f"{path}[{index}]")
    elif isinstance(value, ArgumentBlock):
        yield from (f"{path}: {problem}" for problem in value.problems())
        for name, item in zip(value.__struct_encode_fields__, astuple(value), strict=True):
            yield from _block_problems(item, f"{path}.{name}")


def describe_invalid(index: int, extension: EnvoyExtension, problem: object) -> str:
    """Returns the error for one of an entry's extensions."""
    return f"invalid EnvoyExtensions[{index}][{extension.name[:64]}]: {problem}"


def extension_problems(extensions: Sequence[EnvoyExtension]) -> Iterator[str]:
    """Yields the first problem of each extension of an entry."""
    if len(extensions) > EXTENSIONS_MAX or size_of(extensions).chars > ARGUMENTS_CHARS_MAX:
        yield (
            f"an entry may have {EXTENSIONS_MAX} EnvoyExtensions, "
            f"with {ARGUMENTS_CHARS_MAX >> 10} KiB of arguments together"
        )
    for index, extension in enumerate(extensions):
        try:
            parse_arguments(extension)
        except ValueError as error:
            yield describe_invalid(index, extension, error)
