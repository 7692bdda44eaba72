"""writer.mjs with `AsyncApi`."""

import asyncio
import json
import sys
import time

sys.path.insert(0, sys.argv[1])

from tidings import AsyncApi, StreamStopped  # noqa: E402  (its folder has just been made known)

COUNT, RATE, SECONDS = int(sys.argv[2]), int(sys.argv[3]), float(sys.argv[4])


async def main() -> None:
    api = AsyncApi()
    started = asyncio.Barrier(COUNT + 1)
    begun: asyncio.Future[float] = asyncio.Future()
    stopped_at: dict[int, float] = {}

    async def write(index: int) -> None:
        try:
            async with api.stream(f"answer:user-{index}:{index:036}") as stream:
                await started.wait()
                begun_at = await begun
                for number in range(int(RATE * SECONDS)):
                    await asyncio.sleep(begun_at + (number + index / COUNT) / RATE - time.monotonic())
                    await stream.write(f"{int(time.time() * 1000) % 0x10000:04x} ")
        except StreamStopped:
            stopped_at[index] = time.time() * 1000

    async with asyncio.TaskGroup() as group:
        for index in range(COUNT):
            group.create_task(write(index))
        await started.wait()
        print("ready", flush=True)
        await asyncio.to_thread(input)
        begun.set_result(time.monotonic())
    print(json.dumps(stopped_at), flush=True)
    await asyncio.to_thread(sys.stdin.read)


asyncio.run(main())
