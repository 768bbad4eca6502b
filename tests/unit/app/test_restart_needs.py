"""How an agent notices that another release is installed."""

from pathlib import Path

from proconsul.app.restart_needs import installed_release


def test_a_switched_link_or_a_replaced_file_is_another_release(tmp_path: Path) -> None:
    module = tmp_path / "first/proconsul/__init__.py"
    module.parent.mkdir(parents=True)
    module.touch()
    (tmp_path / "current").symlink_to("first")
    running = installed_release(module)
    assert installed_release(module) == running

    (tmp_path / "current").unlink()
    (tmp_path / "current").symlink_to("second")
    switched = installed_release(module)
    assert switched != running

    (tmp_path / "new").touch()
    (tmp_path / "new").replace(module)
    assert installed_release(module) != switched
