"""Sends events to the clients of a Tidings node.

=========  ==================================================================
module     what it is
=========  ==================================================================
`target`   whom an event is for
`encoding` values as JSON
`emitter`  what is sent, and the calls of a trading application
`queue`    what waits, in order, and is repeated until the node has it
`node`     the node's HTTP API
`address`  where that is
`process`  what no two processes share
=========  ==================================================================
"""

from .emitter import Emitter
from .queue import Dropped
from .target import Target

__all__ = ["Dropped", "Emitter", "Target"]
