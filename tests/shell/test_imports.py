"""A check imports its checkout's code, however the user's working tree got onto the import path."""

import os
import subprocess
import venv
from pathlib import Path

import pytest

from shampoo_queue.contract.errors import ConfigurationError
from tests.shell.checkouts import Project
from tests.support.programs import require

pytestmark = pytest.mark.integration

FINDER = """
import importlib.util, os, sys

class Finder:
    def find_spec(name, path=None, target=None):
        stem = os.path.join(os.environ["TREE"], "src", *name.split("."))
        for file in (stem + "/__init__.py", stem + ".py"):
            if os.path.exists(file):
                return importlib.util.spec_from_file_location(name, file)

sys.meta_path.append(Finder)
"""
# Each script runs in the user's tree, and prepares the folder `$SITE` of a virtual environment there.
PTH = 'echo "$TREE/src" > "$SITE/shop.pth"'
INSTALLS = {
    ".pth file": PTH,
    ".pth file with code": """echo "import sys; sys.path.insert(0, '$TREE/src')" > "$SITE/shop.pth" """,
    "finder": 'echo "$FINDER" > "$SITE/finder.py"; echo "import finder" > "$SITE/shop.pth"',
    "link to the package": 'ln -s "$TREE/src/shop" "$SITE"',
    "link to the tree": 'ln -s "$TREE" ../link; echo "$TREE/../link/src" > "$SITE/shop.pth"',
    "links to the files": (
        'mkdir -p build/links/shop; ln -s "$TREE"/src/shop/*.py build/links/shop; '
        'echo "$TREE/build/links" > "$SITE/shop.pth"'
    ),
    "another clone": 'git clone -q . ../clone; echo "$TREE/../clone/src" > "$SITE/shop.pth"',
    "worktree": 'git worktree add -q ../next; echo "$TREE/../next/src" > "$SITE/shop.pth"',
}
CHANGE = "echo 'OWNER = \"lane\"' > src/shop/__init__.py; touch src/shop/new.py; rm src/shop/old.py"
REPORT = """
import shop, shop.new
try:
    import shop.old
except ImportError:
    print(shop.OWNER)
"""


@pytest.fixture(autouse=True)
def _create_environment(project: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    project.run("""
        mkdir -p src/shop; echo 'OWNER = "user"' > src/shop/__init__.py; touch src/shop/old.py
        printf 'build\\nvendor\\n__pycache__\\n' > .gitignore; git add -A; git commit -qm Start
    """)
    folder = project.tree / "env"
    venv.create(folder, symlinks=True)
    monkeypatch.setenv("SITE", str(next(folder.glob("lib/*/site-packages"))))
    monkeypatch.setenv("PATH", os.pathsep.join([str(folder / "bin"), os.environ["PATH"]]))
    monkeypatch.setenv("FINDER", FINDER)
    monkeypatch.setenv("REPORT", REPORT)
    monkeypatch.delenv("PYTHONPATH", raising=False)


def check(project: Project, script: str, **variables: str) -> str:
    with project.open("check", **variables) as clone:
        return project.run(script, clone)


@pytest.mark.parametrize("install", INSTALLS.values(), ids=list(INSTALLS))
def test_changed_added_and_deleted_modules_are_those_of_the_checkout(project: Project, install: str) -> None:
    project.run(install)
    assert check(project, f'{CHANGE}; cd /; python -c "$REPORT"') == "lane"


@pytest.mark.parametrize("install", [".pth file", "finder", "link to the package"])
def test_project_may_have_an_older_python(project: Project, monkeypatch: pytest.MonkeyPatch, install: str) -> None:
    """``OLD_PYTHON=path`` selects another than Debian's."""
    folder = project.tree.parent / "old"
    python = os.environ.get("OLD_PYTHON") or require("python3.11")
    subprocess.run([python, "-m", "venv", "--without-pip", folder], check=True)
    monkeypatch.setenv("SITE", str(next(folder.glob("lib/*/site-packages"))))
    project.run(INSTALLS[install])
    assert check(project, f'{CHANGE}; cd /; {folder}/bin/python -c "$REPORT" 2>&1') == "lane"


def test_pythonpath_is_redirected_also_for_a_new_package(project: Project) -> None:
    script = f'{CHANGE}; touch src/tools.py; python -c "import tools; $REPORT"'
    assert check(project, script, PYTHONPATH=f"{project.tree}/src") == "lane"


def test_tree_is_recognized_when_the_lane_names_a_server(project: Project) -> None:
    project.run(f"{PTH}; git clone -q --bare . ../server.git; git remote add up ../server.git; git fetch -q up")
    project.run("git commit -q --allow-empty -m Unpushed")
    project.repo = str(project.folder / "server.git")
    assert check(project, f'{CHANGE}; python -c "$REPORT"') == "lane"


@pytest.mark.parametrize("path", ["src/local.py", "build/lib/local.py"])
def test_uncommitted_module_and_build_output_are_not_imported(project: Project, path: str) -> None:
    project.run(f"mkdir -p build/lib; touch {path}")
    folder = str((project.tree / path).parent)
    assert "No module named 'local'" in check(project, "! python -c 'import local' 2>&1", PYTHONPATH=folder)


def test_dependencies_and_other_projects_are_left_alone(project: Project) -> None:
    project.run("""
        mkdir vendor; touch vendor/vendored.py "$SITE/installed.py"
        git init -q ../other; cd ../other; touch other.py; git add -A; git commit -qm Other
    """)
    folders = f"{project.tree}/vendor:{project.folder}/other"
    assert check(project, "python -c 'import installed, vendored, other; print(1)'", PYTHONPATH=folders) == "1"


@pytest.mark.parametrize("copy", ["git worktree add -q --detach", "git clone -q ."])
def test_check_can_import_a_copy_that_it_has_made(project: Project, copy: str) -> None:
    script = f"{copy} ../base; {CHANGE}; cd ../base/src; python -c 'import shop; print(shop.OWNER)'"
    assert check(project, script) == "user"


def test_users_own_sitecustomize_still_runs(project: Project, tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text("NAME = 'mine'")
    script = "python -c 'import sitecustomize; print(sitecustomize.NAME)' 2>&1"
    assert check(project, script, PYTHONPATH=str(tmp_path)) == "mine"


def test_python_starts_quietly(project: Project) -> None:
    assert check(project, "python -W error -c pass 2>&1") == ""


@pytest.mark.parametrize("path", ["tests", '"$TREE/src"'])
def test_check_that_loses_the_redirection_does_not_count(project: Project, path: str) -> None:
    project.run(PTH)
    with pytest.raises(ConfigurationError, match=r"imported .*my shop/src/shop/__init__\.py .* extend PYTHONPATH"):
        check(project, f"PYTHONPATH={path} python -c 'import shop'", PYTHONDONTWRITEBYTECODE="1")
    assert check(project, f'{CHANGE}; PYTHONPATH=src python -c "$REPORT"') == "lane"


def test_only_the_bytecode_of_dependencies_is_kept(project: Project) -> None:
    project.run(f'{PTH}; touch "$SITE/installed.py"')
    check(project, "touch ../gone.py; cd ..; python -c 'import shop, installed, gone'; rm gone.py")
    (cache,) = project.folder.glob("checkouts/*/*.pycache")
    kept = Path(f"{cache}{project.folder}").rglob("*.pyc")
    assert [path.name.partition(".")[0] for path in kept] == ["installed"]


def test_import_paths_of_other_languages_are_redirected(project: Project) -> None:
    output = check(project, 'pwd; echo "$NODE_PATH"', NODE_PATH=f"{project.tree}/src:lib:/usr/lib")
    checkout, path = output.splitlines()
    assert path == f"{checkout}/src:lib:/usr/lib"


def test_agent_keeps_its_own_code(project: Project) -> None:
    project.run(PTH)
    with project.open("code") as clone:
        assert project.run(f"{CHANGE}; python -c 'import shop; print(shop.OWNER)'", clone) == "user"
