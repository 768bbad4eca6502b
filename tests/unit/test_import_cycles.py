"""No imports form a cycle at run time. Lazy imports count; those for type checking do not.

import-linter checks the layers. It cannot skip imports for type checking in only one of its contracts.
"""

from graphlib import TopologicalSorter

import grimp
import pytest


@pytest.fixture(scope="module")
def imports() -> dict[str, set[str]]:
    graph = grimp.build_graph("proconsul", exclude_type_checking_imports=True, cache_dir=None)
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
    # The generated models refer to each other through this index, which loads none of them itself.
    return imports | {"proconsul.client.models": set()}


@pytest.mark.ci
def test_modules_form_no_cycle(imports: dict[str, set[str]]) -> None:
    TopologicalSorter(imports).prepare()


@pytest.mark.ci
def test_the_subpackages_and_modules_of_a_package_form_no_cycle(
    imports: dict[str, set[str]],
) -> None:
    siblings = TopologicalSorter[str]()
    for importer, imported in imports.items():
        for module in imported:
            pairs = zip(_lineage(importer), _lineage(module), strict=False)
            if edge := next((pair for pair in pairs if pair[0] != pair[1]), None):
                siblings.add(*edge)
    siblings.prepare()


def _lineage(module: str) -> list[str]:
    """Returns `a`, `a.b` and `a.b.c` for `a.b.c`."""
    parts = module.split(".")
    return [".".join(parts[: depth + 1]) for depth in range(len(parts))]
