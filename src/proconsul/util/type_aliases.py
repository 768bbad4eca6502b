"""Replaces the aliases of `type` statements in an annotation by the types that they name.

`typing.get_origin` and `get_args` do not look through such an alias. Code that reads an annotation would
miss the `Annotated` tags behind it, so it expands the annotation first.
"""

from typing import Annotated, Any, TypeAliasType, get_args, get_origin


def expand_aliases(annotation: Any) -> Any:
    """Returns the annotation with its aliases written out, except in the parameters of a `Callable`.

    No alias in it may refer to itself.
    """
    if isinstance(annotation, TypeAliasType):
        return expand_aliases(annotation.__value__)
    if isinstance(annotation, type):
        return annotation
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    if isinstance(origin, TypeAliasType):
        # The value's parameters are in the order of their use, which may not be that of the declaration.
        given = dict(zip(origin.__type_params__, arguments, strict=True))
        value = origin.__value__
        return expand_aliases(value[*(given[parameter] for parameter in value.__parameters__)])
    if origin is Annotated:
        return Annotated[expand_aliases(arguments[0]), *arguments[1:]]
    expanded = tuple(map(expand_aliases, arguments))
    return annotation if expanded == arguments else origin[expanded]
