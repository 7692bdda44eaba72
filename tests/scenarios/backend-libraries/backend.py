"""Runs the commands of backends.mjs, one per line. The argument `async` selects `AsyncApi`."""

import asyncio
import dataclasses
import json
import re
import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import tidings

clients = {}


def create_client(kind, options):
    options = {name: value / 1000 if name in ("timeout", "patience") else value for name, value in options.items()}
    if kind == "Api":
        return (tidings.AsyncApi if "async" in sys.argv else tidings.Api)(**options)
    if kind == "hooks":
        return SimpleNamespace(verify_hook=lambda request: tidings.verify_hook(**request))
    dropped, trouble = [], []
    emitter = tidings.Emitter(**options, on_dropped=dropped.append, on_trouble=trouble.append)
    return SimpleNamespace(
        emit=lambda it: emitter.to(it["room"]).emit(it["event"], it["data"]),
        flush=lambda: {"isFlushed": emitter.flush(), "dropped": list(dropped), "trouble": list(trouble)},
    )


def describe(it):
    if isinstance(it, tidings.Dropped):
        return dataclasses.asdict(it)
    fields = {name.replace("_a", "A"): value for name, value in vars(it).items()}
    return {"name": type(it).__name__, "message": str(it), **fields}


async def execute(number, client, kind, options, method, args):
    try:
        if client not in clients:
            clients[client] = create_client(kind, options)
        function = getattr(clients[client], re.sub("([A-Z])", r"_\1", method).lower())
        result = {"value": await (function(*args) if "async" in sys.argv else asyncio.to_thread(function, *args))}
    except Exception as error:
        result = {"error": error}
    print(json.dumps({"number": number, **result}, default=describe), flush=True)


async def main():
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(64))
    tasks = []
    while line := await asyncio.to_thread(sys.stdin.readline):
        tasks.append(asyncio.create_task(execute(**json.loads(line))))


asyncio.run(main())
