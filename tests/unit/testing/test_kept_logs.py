"""The logs of a failed test outlast its directories, and the report says where they are."""

import re
import shutil
import sys
from pathlib import Path

import pytest

from proconsul.dev.kept_logs import DESTINATION_VARIABLE, keep_logs
from proconsul.dev.loopback import LoopbackNetwork
from proconsul.dev.spec import DatacenterSpec, WorldSpec
from proconsul.dev.world import World
from tests.support.plugin_users import ROOT, run_as_user

ONE_SERVER = WorldSpec((DatacenterSpec("dc1", gateways=0),))
linux_only = pytest.mark.skipif(sys.platform != "linux", reason="a world uses 127.0.0.0/8")


@pytest.fixture
def kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv(DESTINATION_VARIABLE, str(tmp_path / "kept"))
    return tmp_path / "kept"


def files_in(report: str) -> dict[str, str]:
    """Returns the text of each file by its name, from all places that a report names."""
    places = set(re.findall(r"The logs are kept in (\S+)", report))
    paths = [path for place in places for path in Path(place).rglob("*") if path.is_file()]
    return {path.name: path.read_text() for path in paths}


@linux_only
@pytest.mark.parametrize("failure", [AssertionError, pytest.fail.Exception])
def test_a_failed_block_keeps_the_logs_of_its_world_but_no_keys(
    kept: Path, failure: type[BaseException]
) -> None:
    world = World(ONE_SERVER, LoopbackNetwork())
    world.build()
    assert world.run(world.hosts[0], "greeter", ["echo", "hello"]).wait(60)
    with pytest.raises(failure) as raised, world:
        raise failure("it is wrong")
    assert not world.directory.exists()
    (note,) = raised.value.__notes__
    assert str(kept) in note
    assert files_in(note) == {"greeter.log": "hello\n"}


@linux_only
def test_a_block_that_passes_keeps_nothing(kept: Path) -> None:
    with World(ONE_SERVER, LoopbackNetwork()) as world:
        world.build()
        assert world.run(world.hosts[0], "greeter", ["echo", "hello"]).wait(60)
    assert not kept.exists()


def test_a_destination_that_cannot_be_written_is_only_reported(kept: Path, tmp_path: Path) -> None:
    kept.write_text("This is no directory.")
    (tmp_path / "agent.log").touch()
    assert "could not be kept" in str(keep_logs([tmp_path]))


@linux_only
@pytest.mark.ci
def test_a_report_names_the_logs_of_all_fixtures_of_the_failed_test(
    pytester: pytest.Pytester, kept: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTHONPATH", str(ROOT), prepend=":")
    pytester.makepyfile("""
        import pytest
        from proconsul.testing.worlds import DatacenterSpec, LoopbackNetwork, WorldSpec, running_world

        @pytest.fixture(scope="module")
        def api():
            with running_world(WorldSpec((DatacenterSpec("dc1", gateways=0),)), LoopbackNetwork()) as world:
                yield world.api(world.hosts[0])

        @pytest.fixture(scope="module")
        def shared(tmp_path_factory):
            (tmp_path_factory.mktemp("shared") / "shared.log").touch()

        def test_success(api, shared, tmp_path):
            (tmp_path / "unrelated.log").touch()

        def test_failure(api, shared, tmp_path):
            (tmp_path / "own.log").touch()
            assert False
    """)
    result = run_as_user(pytester, "-p", "tests.support.failure_logs")
    result.assert_outcomes(passed=1, failed=1)
    shutil.rmtree(pytester.path / "runpytest-0")
    files = files_in(result.stdout.str())
    assert set(files) == {"agent.log", "shared.log", "own.log"}
    assert "[INFO]" in files["agent.log"]
