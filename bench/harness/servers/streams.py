"""A node for streams, with the libraries that write and read them."""

import subprocess
import sys

from .. import install
from ..paths import PEER_BUILD, ROOT
from .tidings import Tidings

APPLICATION = PEER_BUILD / "streams"


class StreamTidings(Tidings):
    """The channel of docs/streams.md, with enough memory to evict nothing."""

    config = f"""
recovery.memory = "512MiB"
[channels.answer]
rooms = ["answer:{{user}}:{{id}}"]
open = true
class = "recoverable"
history = true
window = "1h"
max_entries = 20000
{Tidings.config}"""

    @classmethod
    def build(cls) -> None:
        Tidings.build()
        install.package(APPLICATION, ("client", "emitter"))
        pip = [sys.executable, "-m", "pip", "install", "--quiet", "--target", str(APPLICATION)]
        subprocess.run([*pip, f"{ROOT / 'packaging' / 'tidings-python'}[api]"], check=True)
