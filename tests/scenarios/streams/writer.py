"""writer.mjs in Python. The first argument is `blocking` or `asyncio`."""

import asyncio
import json
import sys
import time

from tidings import Api, ApiError, AsyncApi, StreamStopped

mode, room, steps = sys.argv[1], sys.argv[2], json.loads(sys.argv[3])


def actions():
    for step, value, interval_ms in ([*it, None, None][:3] for it in steps):
        if step == "fail":
            raise LookupError("a secret")
        if step == "print":
            print(value, flush=True)
        elif step == "chunks":
            yield from (("write", chunk) for chunk in value)
        elif step == "tokens":
            for number in range(*value):
                yield "write", f"{number:4} "
                if interval_ms:
                    yield "sleep", interval_ms / 1000
        else:
            yield step, None


def write_blocking():
    with Api() as api, api.stream(room) as stream:
        run = {
            "write": stream.write,
            "sleep": time.sleep,
            "gate": lambda _: input(),
            "hang": lambda _: stream.ended.wait(),
        }
        for action, value in actions():
            run[action](value)


async def write_async():
    async with AsyncApi() as api, api.stream(room) as stream:
        run = {
            "write": stream.write,
            "sleep": asyncio.sleep,
            "gate": lambda _: asyncio.to_thread(input),
            "hang": lambda _: asyncio.Event().wait(),
        }
        for action, value in actions():
            await run[action](value)


try:
    write_blocking() if mode == "blocking" else asyncio.run(write_async())
    print("finished")
except StreamStopped:
    print("interrupted\nstopped")
except ApiError as error:
    print(error.code)
except LookupError as error:
    print(f"{error}\nfailed")
