"""Runs ruff and eslint on Python and JavaScript files, and mypy on Python files that are not tests.

    .tools/venv/bin/python tests/lint/check.py [ROOT]

Files listed in exempt.txt are skipped. ROOT defaults to this checkout.
"""

import os
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

HERE = Path(__file__).resolve().parent
ESLINT = HERE.parent / "node_modules/eslint/bin/eslint.js"

PYTHON_SUFFIXES = {".py", ".pyi"}
JAVASCRIPT_SUFFIXES = {".js", ".cjs", ".mjs", ".jsx", ".ts", ".cts", ".mts", ".tsx"}
PYTHON_SHEBANG = re.compile(rb"#!.*\bpython")
JAVASCRIPT_SHEBANG = re.compile(rb"#!.*\b(node|nodejs|bun|deno)\b")
# Stands in for .gitignore where the sources are not a Git checkout.
GENERATED_DIRECTORIES = {".git", ".tools", "target", "node_modules", "dist", "made", "__pycache__"}


def list_files(root: Path) -> list[Path]:
    """Returns tracked files and untracked files that are not ignored, relative to `root`."""
    if (root / ".git").exists():
        git = ["git", "-c", f"safe.directory={root}", "ls-files", "-z"]
        output = subprocess.check_output([*git, "-co", "--exclude-standard"], cwd=root, text=True)
        files = [Path(name) for name in output.split("\0")]
    else:
        files = []
        for directory, children, names in os.walk(root):
            children[:] = set(children) - GENERATED_DIRECTORIES
            files += [Path(directory, name).relative_to(root) for name in names]
    return sorted({file for file in files if (root / file).is_file()})


def is_language(file: Path, suffixes: set[str], shebang: re.Pattern[bytes]) -> bool:
    if file.suffix in suffixes:
        return True
    with file.open("rb") as content:
        return shebang.match(content.readline(256)) is not None


def is_test(file: Path) -> bool:
    return "tests" in file.parent.parts or file.name.startswith("test_")


def commands(python: list[Path], javascript: list[Path]) -> list[list[str | Path]]:
    result: list[list[str | Path]] = []
    if python:
        ruff = [sys.executable, "-m", "ruff", "check", "--quiet", "--no-cache"]
        result.append([*ruff, "--config", HERE / "ruff.toml", *python])
    if javascript:
        eslint: list[str | Path] = ["node", ESLINT, "--max-warnings", "0"]
        result.append([*eslint, "--config", HERE / "eslint.config.mjs", *javascript])

    # One run per directory, because mypy rejects two modules with the same name.
    sources = defaultdict(list)
    for file in python:
        if not is_test(file):
            sources[file.parent].append(file)
    mypy = [sys.executable, "-m", "mypy", "--cache-dir", str(Path(sys.prefix, "mypy-cache"))]
    result += [[*mypy, "--config-file", HERE / "mypy.ini", *files] for files in sources.values()]
    return result


def main() -> int:
    root = Path(sys.argv[1]).resolve() if len(sys.argv) > 1 else HERE.parents[1]
    lines = (HERE / "exempt.txt").read_text().splitlines()
    exempt = {Path(line) for line in lines if not line.startswith("#")}
    files = [file for file in list_files(root) if file not in exempt]
    python = [f for f in files if is_language(root / f, PYTHON_SUFFIXES, PYTHON_SHEBANG)]
    javascript = [f for f in files if is_language(root / f, JAVASCRIPT_SUFFIXES, JAVASCRIPT_SHEBANG)]

    print(f"checking {len(python)} Python and {len(javascript)} JavaScript files", flush=True)
    codes = [subprocess.call(command, cwd=root) for command in commands(python, javascript)]
    return 1 if any(codes) else 0


if __name__ == "__main__":
    sys.exit(main())
