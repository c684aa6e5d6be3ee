"""Two commands never share an output directory."""

import pytest

from seatrial.harness.trial.settings.model import BadTrial
from seatrial.harness.trial.settings.output_directory import claimed, new_output


def test_commands_with_the_same_default_name_get_different_directories(tmp_path):
    with new_output(None, tmp_path / "runs/a") as first, new_output(None, tmp_path / "runs/a") as second:
        assert (first.name, second.name) == ("a", "a.2")


def test_a_directory_in_use_is_rejected_even_while_it_is_empty(tmp_path):
    with new_output(tmp_path, tmp_path / "unused"):
        for other in (new_output(tmp_path, tmp_path / "unused"), claimed(tmp_path)):
            with pytest.raises(BadTrial, match="another command is writing"), other:
                pass
    with new_output(tmp_path, tmp_path / "unused") as root:
        assert root == tmp_path and not any(root.iterdir())


@pytest.mark.parametrize("name", [".", "mine"])
def test_a_users_file_is_kept(tmp_path, name):
    (tmp_path / "mine").write_text("text")
    with pytest.raises(BadTrial, match="not an empty directory"), new_output(tmp_path / name, tmp_path / "unused"):
        pass
    assert (tmp_path / "mine").read_text() == "text"
