"""The filters by metadata and by tags that the queries of the catalog share."""

from proconsul.util.gocase import go_lower


def has_meta(meta: dict[str, str] | None, wanted: dict[str, str] | None) -> bool:
    """Returns True if `meta` contains all pairs of `wanted`."""
    if not wanted:
        return True
    return meta is not None and wanted.items() <= meta.items()


def has_tags(tags: list[str] | None, wanted: frozenset[str]) -> bool:
    """Returns True if `tags` include all `wanted` ones, which are in lower case."""
    return wanted.issubset(map(go_lower, tags or ()))
