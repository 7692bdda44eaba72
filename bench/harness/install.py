"""Installs what the servers are built from, each pinned or from Debian, and only what is missing."""

import functools
import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from .paths import PEER_BUILD, ROOT

STAMP = ".tidings-pins"
DEBIAN_UNSTABLE = (
    "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg target=Packages]"
    " {mirror} sid main\n"
)


class InstallError(Exception):
    """Something is missing and cannot be installed from here."""


def cargo(package: str) -> None:
    """A package of this workspace, in release mode."""
    subprocess.run(["cargo", "build", "--release", "--locked", "-p", package], cwd=ROOT, check=True)


def cargo_peer(folder: Path) -> None:
    """A package that is a workspace of its own, by its own lock file."""
    subprocess.run(
        ["cargo", "build", "--release", "--locked", "--target-dir", PEER_BUILD],
        cwd=folder,
        check=True,
    )


def npm(folder: Path) -> None:
    """What `package-lock.json` pins, unless it is installed already."""
    stamp = folder / "node_modules" / STAMP
    pins = hashlib.sha256((folder / "package-lock.json").read_bytes()).hexdigest()
    if stamp.is_file() and stamp.read_text() == pins:
        return
    subprocess.run(
        ["npm", "ci", "--no-audit", "--no-fund", "--loglevel=error"], cwd=folder, check=True
    )
    stamp.write_text(pins)


def pip(requirements: Path, target: Path) -> None:
    """Installs pinned Python packages into `target`, unless they are there already."""
    stamp, pins = target / STAMP, requirements.read_text()
    if stamp.is_file() and stamp.read_text() == pins:
        return
    command = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--upgrade"]
    subprocess.run([*command, "--target", target, "--requirement", requirements], check=True)
    stamp.write_text(pins)


@functools.cache  # Several servers need it.
def package(application: Path, names: tuple[str, ...] = ("socket.io",)) -> None:
    """Packs npm packages as they are published, and installs them in a new application."""
    shutil.rmtree(application, ignore_errors=True)
    application.mkdir(parents=True)
    (application / "package.json").write_text('{ "private": true }')

    def run_npm(*arguments: str | Path) -> None:
        command = ["npm", *arguments, "--no-audit", "--no-fund", "--loglevel=error"]
        subprocess.run(command, cwd=application, check=True, stdout=subprocess.DEVNULL)

    for name in names:
        run_npm("pack", ROOT / "packaging" / name)
    run_npm("install", *application.absolute().glob("*.tgz"))


def mongod() -> Path:
    """The MongoDB server of the tests, by the same pin; or the one that MONGOD_BIN names."""
    if named := os.environ.get("MONGOD_BIN"):
        return Path(named)
    install = [str(ROOT / "tests" / "scripts" / "install-mongod")]
    subprocess.run(install, check=True, stdout=subprocess.DEVNULL)
    return ROOT / ".tools" / "mongod" / "bin" / "mongod"


def debian(package: str, program: str) -> None:
    """A Debian package, unless its program is there."""
    if shutil.which(program):
        return
    if not shutil.which("apt-get"):
        raise InstallError(f"{program} is missing: install {package}")
    root = [] if os.geteuid() == 0 else ["sudo"]
    quiet = ["env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "--quiet=2"]
    subprocess.run([*root, *quiet, "update"], check=True)
    subprocess.run(
        [*root, *quiet, "install", "--yes", "--no-install-recommends", package],
        check=True,
        stdout=subprocess.DEVNULL,
    )


def system_directory(path: Path) -> None:
    """Creates a directory that needs root, unless it exists."""
    if not path.is_dir():
        root = [] if os.geteuid() == 0 else ["sudo"]
        subprocess.run([*root, "mkdir", "-p", path], check=True)


def unpack_debian(packages: list[str], root: Path) -> None:
    """Unpacks packages of this system's release into `root`, so that no service is started."""
    if not shutil.which("apt-get"):
        raise InstallError(f"unpack Debian's {' and '.join(packages)} into {root}")
    root.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["apt-get", "--quiet=2", "download", *packages], cwd=folder, check=True)
        for archive in Path(folder).glob("*.deb"):
            subprocess.run(["dpkg-deb", "--extract", archive, root], check=True)


def _debian_mirror() -> str:
    """Returns the address of the mirror that this system uses."""
    command = ["apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian"]
    mirrors = subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()
    if not mirrors:
        raise InstallError("apt knows no Debian mirror; run apt-get update")
    return mirrors[0]


def unpack_debian_unstable(package: str, root: Path) -> None:
    """Unpacks Debian's newest build of a package into `root`. The system's sources stay as they are."""
    if not shutil.which("apt-get"):
        raise InstallError(f"unpack Debian's {package} into {root}")
    root.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "sources.list").write_text(DEBIAN_UNSTABLE.format(mirror=_debian_mirror()))
        Path(folder, "lists", "partial").mkdir(parents=True)
        apt = [
            "apt-get", "--quiet=2", "-o", f"Dir::Etc::SourceList={folder}/sources.list",
            "-o", "Dir::Etc::SourceParts=-", "-o", f"Dir::State::Lists={folder}/lists",
            "-o", f"Dir::Cache={folder}",
        ]  # fmt: skip
        subprocess.run([*apt, "update"], check=True)
        subprocess.run([*apt, "download", package], cwd=folder, check=True)
        subprocess.run(["dpkg-deb", "--extract", *Path(folder).glob("*.deb"), root], check=True)
