"""Sends events to the clients of a Tidings node.

=========  ==================================================================
module     what it is
=========  ==================================================================
`api`      the direct clients
`hooks`    verification of hook requests
`target`   whom an event is for
`encoding` values as JSON
`emitter`  what is sent, and the calls of a trading application
`queue`    what waits, in order, and is repeated until the node has it
`reports`  reports of dropped events and errors
`shutdown` the last flush at exit
`failover` where and when to retry
`quorum_search` which nodes to try after one that is cut off
`node`     the node's HTTP API
`address`  where that is
`process`  what no two processes share
=========  ==================================================================
"""

from .api.async_client import AsyncApi
from .api.client import Api
from .api.error import ApiError
from .api.stream.asynchronous import AsyncStream
from .api.stream.blocking import Stream
from .api.stream.log import StreamStopped
from .emitter import Emitter
from .hooks import HookError, HookEvent, verify_hook
from .reports import Dropped
from .target import Target

__all__ = [
    "Api",
    "ApiError",
    "AsyncApi",
    "AsyncStream",
    "Dropped",
    "Emitter",
    "HookError",
    "HookEvent",
    "Stream",
    "StreamStopped",
    "Target",
    "verify_hook",
]
