"""The comparison of answers keeps its boundary, and its design page describes it."""

import ast

from tests.tidy.test_tidy import MODULES, SOURCE, is_within, name_of, nodes_of, nowhere

from seatrial.checkers.answers.excuses import EXCUSES

PACKAGE = "checkers.answers"
DESIGN = (SOURCE / "checkers/answers/DESIGN.md").read_text()
USERS = [path for path in MODULES if not is_within(name_of(path), PACKAGE) and f"{PACKAGE}." in path.read_text()]
WORDS_MAX = 1500


def imported_names(path):
    imports = (node for node in nodes_of(path) if isinstance(node, ast.ImportFrom))
    return {alias.name for node in imports if is_within(node.module, f"seatrial.{PACKAGE}") for alias in node.names}


def test_other_packages_only_add_entries_to_a_comparison_and_ask_whether_it_has_seen_a_difference():
    def is_comparison(node):
        return getattr(node, "attr", getattr(node, "id", "")) in ("comparison", "_comparison")

    attributes = [(path, node) for path in USERS for node in nodes_of(path) if isinstance(node, ast.Attribute)]
    assert {node.attr for _, node in attributes if is_comparison(node.value)} == {"add", "has_seen_difference"}


def test_the_design_page_defines_each_exported_class_and_each_excuse():
    inside = (node for path in (SOURCE / "checkers/answers").glob("*.py") for node in nodes_of(path))
    classes = {node.name for node in inside if isinstance(node, ast.ClassDef)}
    exported = classes.intersection(name for path in USERS for name in imported_names(path))
    assert "Planner" in exported
    names = sorted([*exported, *(row.name for row in EXCUSES)])
    nowhere(f"DESIGN.md lacks {name}" for name in names if f"`{name}`" not in DESIGN)
    assert len(DESIGN.replace("|", " ").split()) <= WORDS_MAX
