"""Runs pytest as in the project of a user who has installed proconsul's wheel."""

import os
import re
import sys
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PAGE = ROOT / "docs/how-to/python.md"


def example(name: str) -> str:
    """Returns the source of a file that the manual shows."""
    found = re.search(rf"<!-- {name} -->\n```python\n(.*?)```", PAGE.read_text("utf-8"), re.DOTALL)
    assert found
    return found[1]


def client_examples() -> str:
    """Returns the manual's examples of the client as one program, without those of the plugin."""
    text = PAGE.read_text("utf-8").partition("\n## Test your program\n")[0]
    return "".join(re.findall(r"(?s)```python\n(.*?)```", text))


def run_as_user(pytester: pytest.Pytester, *options: str) -> pytest.RunResult:
    """Runs the tests with a wheel's metadata, which pytest treats differently from an editable one's."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    entries = [f"{name} = {module}" for name, module in project["entry-points"]["pytest11"].items()]
    metadata = pytester.mkdir("proconsul-0.dist-info")
    (metadata / "METADATA").write_text("Name: proconsul\nVersion: 0\n")
    (metadata / "RECORD").write_text("proconsul/__init__.py,,\n")
    (metadata / "entry_points.txt").write_text("\n".join(["[pytest11]", *entries]))
    unused = [f"-pno:{name}" for name in ("randomly", "hypothesispytest", "anyio", "schemathesis")]
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
        for name in [name for name in os.environ if name.startswith("PYTEST_XDIST")]:
            patch.delenv(name)
        return pytester.runpytest_subprocess("-Werror", *unused, *options)
