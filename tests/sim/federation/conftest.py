"""The fixture `federation`. A test with `@starts_from(layout)` runs in a fork of a shared federation."""

from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, closing
from functools import cache

import pytest

from tests.support.simulation.federation import Federation, simulate
from tests.support.simulation.templates import Layout, Template

_TEMPLATE = pytest.StashKey[Template]()


@pytest.fixture(scope="session")
def templates() -> Iterator[Callable[[Layout], Template]]:
    with ExitStack() as stack:
        yield cache(lambda layout: stack.enter_context(closing(Template(layout))))


@pytest.fixture
def federation(
    request: pytest.FixtureRequest, templates: Callable[[Layout], Template]
) -> Iterator[Federation]:
    """A simulated federation, without machines unless the test names a layout. `--pdb` prevents forks."""
    mark = request.node.get_closest_marker("starts_from")
    if mark and not request.config.getoption("usepdb"):
        template = templates(mark.args[0])
        request.node.stash[_TEMPLATE] = template
        yield template.federation
        return
    with simulate() as simulated, simulated.checked():
        if mark:
            mark.args[0](simulated)
        yield simulated


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> Generator[None, object, object]:
    test = pyfuncitem.obj
    if template := pyfuncitem.stash.get(_TEMPLATE, None):
        pyfuncitem.obj = lambda **fixtures: template.run(lambda: test(**fixtures))
    try:
        return (yield)
    finally:
        pyfuncitem.obj = test
