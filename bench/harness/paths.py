"""Where things are."""

import os
from pathlib import Path

BENCH = Path(__file__).resolve().parent.parent
ROOT = BENCH.parent
RESULTS = BENCH / "results"
BUILD = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
TARGET = BUILD / "release"
# The daemon that is measured.
TIDINGS = Path(os.environ.get("TIDINGS_PROGRAM", TARGET / "tidings")).absolute()
# An earlier release, with which `chat` compares it.
PREVIOUS = os.environ.get("PREVIOUS_PROGRAM")
LOAD = Path(os.environ.get("LOAD_PROGRAM", TARGET / "tidings-load")).absolute()
EMULATOR = Path(os.environ.get("EMULATOR_PROGRAM", TARGET / "tidings-network")).absolute()
# What the peers are built into, as they are no part of the workspace.
PEER_BUILD = BUILD / "peers"
