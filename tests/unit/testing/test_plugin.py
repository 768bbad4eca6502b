"""The pytest plugin and its fixture for one agent, in the projects of users."""

import socket
from pathlib import Path

import pytest

from proconsul.dev.ports import borrowed_ports
from proconsul.dev.spec import WorldError
from proconsul.testing.agent import running_agent
from tests.support.plugin_users import example, run_as_user


@pytest.mark.ci
def test_the_plugin_registers_itself_and_costs_other_tests_nothing(
    pytester: pytest.Pytester,
) -> None:
    pytester.makepyfile("""
        import sys

        def test_unrelated_failure():
            assert False

        def test_only_the_plugin_is_imported():
            ours = {name for name in sys.modules if name.startswith("proconsul")}
            assert ours == {"proconsul", "proconsul.testing", "proconsul.testing.plugin"}

        def test_only_tests_are_rewritten():
            from proconsul.util import address
            assert "@pytest_ar" in globals()
            assert "@pytest_ar" not in vars(address)
    """)
    run_as_user(pytester).assert_outcomes(passed=2, failed=1)


@pytest.mark.ci
@pytest.mark.parametrize("options", [(), ("--disable-plugin-autoload",)])
def test_a_project_may_still_name_the_worlds_as_a_plugin(
    pytester: pytest.Pytester, options: tuple[str, ...]
) -> None:
    pytester.makepyfile("""
        from proconsul.testing.worlds import running_world

        pytest_plugins = ("proconsul.testing.worlds",)

        def test_fixtures(worlds, proconsul_agent_config):
            assert worlds is running_world
    """)
    run_as_user(pytester, *options).assert_outcomes(passed=1)


@pytest.mark.ci
def test_the_example_passes_in_parallel_whatever_cluster_the_shell_names(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PROCONSUL_HTTP_ADDR", "127.0.0.1:1")
    monkeypatch.setenv("CONSUL_HTTP_SSL", "true")
    monkeypatch.setenv("CONSUL_HTTP_TOKEN_FILE", "/nowhere")
    pytester.makepyfile(example("test_agent.py"))
    run_as_user(pytester, "-n2").assert_outcomes(passed=2)


@pytest.mark.ci
def test_a_failure_shows_the_log_and_leaves_only_a_copy_of_it(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PROCONSUL_TEST_LOGS", str(pytester.path / "kept"))
    pytester.makepyfile("""
        from pathlib import Path

        def test_failure(proconsul_agent):
            traces = [f"/proc/{proconsul_agent.process.pid}", str(proconsul_agent.process.log)]
            assert all(Path(trace).exists() for trace in traces)
            Path("traces").write_text("\\n".join(traces))
            assert False
    """)
    result = run_as_user(pytester)
    result.assert_outcomes(failed=1)
    result.stdout.re_match_lines([r"-+ the agent's log -+", r".*\[INFO\]"])
    assert not any(Path(trace).exists() for trace in Path("traces").read_text().splitlines())
    (log,) = pytester.path.glob("kept/**/agent.log")
    assert f"The logs are kept in {log.parents[2]}" in result.outlines


@pytest.mark.ci
def test_a_wrong_setting_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PROCONSUL_TEST_LOGS", str(tmp_path))
    with (
        pytest.raises(WorldError, match=r"(?s)has exited.*data_center"),
        running_agent({"data_center": "a"}),
    ):
        pass


def test_ports_are_lent_again_only_when_they_are_returned_and_free() -> None:
    with borrowed_ports(20) as first, borrowed_ports(2) as second:
        assert not set(first) & set(second)
    with socket.create_server(("127.0.0.1", first[0])), borrowed_ports(20) as third:
        assert first[0] not in third
        assert set(first) & set(third)
