"""Reading a plan."""

from pathlib import Path

import pytest

from shampoo_queue.conductor.plan import Plan, Task, load_plan
from shampoo_queue.contract.errors import ConfigurationError
from tests.support.cli import Cli
from tests.support.queue import Queue

REPO = 'repo = "."\n'
TASK = '\ntasks.a.prompt = "Do it."\n'


def load(folder: Path, text: str, name: str = "search.toml") -> Plan:
    (folder / name).write_text(text)
    return load_plan(folder / name)


def test_defaults_come_from_the_file(tmp_path: Path) -> None:
    task = Task("a", "Do it.", (), "code", "check", "review")
    assert load(tmp_path, REPO + TASK) == Plan("search", str(tmp_path.resolve()), "main", "search", 5, (task,))


def test_tasks_follow_their_dependencies_and_override_the_kinds_of_the_plan(tmp_path: Path) -> None:
    text = """
        code = "code.gpu"
        check = false
        [tasks]
        b = { prompt = "B", after = ["a"], check = "lint", review = "manual" }
        a = { prompt = "A" }
    """
    assert load(tmp_path, REPO + text).tasks == (
        Task("a", "A", (), "code.gpu", None, "review"),
        Task("b", "B", ("a",), "code.gpu", "lint", None, names_check=True),
    )


@pytest.mark.parametrize("key", ["review", "tasks.a.review"])
@pytest.mark.parametrize("word", ["Manual", "MANUAL"])
def test_manual_review_is_recognized_in_any_case(tmp_path: Path, key: str, word: str) -> None:
    assert load(tmp_path, f'{REPO}{key} = "{word}"{TASK}').tasks[0].review is None


def test_kinds_keep_their_case(tmp_path: Path) -> None:
    kinds = 'code = "Manual"\ncheck = "False"\nreview = "Manual.GPU"'
    assert load(tmp_path, REPO + kinds + TASK).tasks == (
        Task("a", "Do it.", (), "Manual", "False", "Manual.GPU", True),
    )


ERRORS = [
    ("repo =", "not valid TOML"),
    (TASK, "repo is missing"),
    ("repo = 1" + TASK, "repo must be a string"),
    ('repo = "--upload-pack=x"' + TASK, "invalid repo"),
    ('repo = "ext::sh -c x"' + TASK, "invalid repo"),
    ('repo = "https://me:secret@example.com/r"' + TASK, "invalid repo"),
    (REPO + 'base = "--all"' + TASK, "invalid base"),
    (REPO + 'target = "a:b"' + TASK, "invalid target"),
    (REPO + 'target = "lanes/x"' + TASK, "target must not"),
    (REPO + "rounds = 0" + TASK, "rounds must be"),
    (REPO + "rounds = 11" + TASK, "rounds must be"),
    (REPO + "rounds = true" + TASK, "rounds must be"),
    (REPO + "round = 1" + TASK, "unknown key 'round'"),
    (REPO + "code = false" + TASK, "code must be a job kind"),
    (REPO, "tasks must be a table of 1 to 50"),
    (REPO + "".join(f'tasks.t{n}.prompt = "x"\n' for n in range(51)), "tasks must be a table of 1 to 50"),
    (REPO + 'tasks.a = "x"', "task 'a': it must be a table"),
    (REPO + "tasks.a = {}", "task 'a': prompt must be"),
    (REPO + 'tasks.a.prompt = " "', "task 'a': prompt must be"),
    (REPO + 'tasks.a.prompt = "x\\u0000"', "task 'a': prompt must be"),
    (REPO + f'tasks.a.prompt = "{"é" * 8193}"', "task 'a': prompt must be"),
    (REPO + TASK + "tasks.a.needs = []", "task 'a': unknown key 'needs'"),
    (REPO + TASK + 'tasks.a.Review = "manual"', "task 'a': unknown key 'Review'"),
    (REPO + TASK + 'tasks.a.after = "b"', "task 'a': after must be a list"),
    (REPO + TASK + 'tasks.a.after = ["b"]', "task 'a': after names 'b'"),
    (REPO + TASK + 'tasks.a.after = ["a"]', "task 'a': after forms a cycle: a after a"),
    (REPO + TASK + 'tasks.a.after = ["b"]\ntasks.b = { prompt = "x", after = ["a"] }', "cycle: a after b after a"),
    (REPO + TASK + "tasks.a.check = true", "task 'a': check must be a job kind"),
    (REPO + TASK + 'tasks.a.review = ""', "task 'a': review must be a job kind"),
    (REPO + TASK + 'tasks.A.prompt = "x"', "task 'a': its name must differ"),
    *(
        (REPO + f'tasks."{name}".prompt = "x"', f"task '{name}': invalid name")
        for name in ("-f", "../x", "a/b", "a.lock")
    ),
]


@pytest.mark.parametrize("text, message", ERRORS, ids=[message for _, message in ERRORS])
def test_an_invalid_plan_is_rejected_with_the_task_and_the_key(tmp_path: Path, text: str, message: str) -> None:
    with pytest.raises(ConfigurationError, match=message) as caught:
        load(tmp_path, text)
    assert "search.toml" in str(caught.value) and "secret" not in str(caught.value)


def test_the_name_of_the_file_must_suit_a_branch(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match="invalid file name 'my plan'"):
        load(tmp_path, REPO + TASK, "my plan.toml")


def test_the_command_reports_an_unreadable_plan_before_any_write(queue: Queue, tmp_path: Path) -> None:
    result = Cli(queue).run("conduct", str(tmp_path / "missing.toml"))

    assert result.status == 2 and "cannot read" in result.err
    assert queue.events() == []


@pytest.mark.parametrize(
    "text",
    [
        "a = " + "[" * 64 + "]" * 64,
        "a = " + "[" * 5_000 + "]" * 5_000,
        "a = " + "{ a = " * 5_000,
        "a" + ".a" * 100_000 + " = 1",
        "[a" + ' . "a"' * 100_000 + "]",
    ],
    ids=["just over", "arrays", "tables", "dotted key", "heading"],
)
def test_deep_nesting_is_refused(tmp_path: Path, text: str) -> None:
    with pytest.raises(ConfigurationError, match=r"search.toml: it is nested too deeply \(over 64 levels\)"):
        load(tmp_path, REPO + text)


def test_brackets_and_sentences_of_a_prompt_are_not_nesting(tmp_path: Path) -> None:
    prompt = "[" * 100 + "Edit a.b.py. Test it. " * 100 + "." * 100
    assert load(tmp_path, f'\ufeff{REPO}tasks.a.prompt = "{prompt}"').tasks[0].prompt == prompt
