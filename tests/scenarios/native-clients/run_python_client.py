"""Runs the manual's Python client for each user in the file FEEDS, and prints what it reports, as JSON lines."""

import asyncio
import json
import os
import runpy
import urllib.request
from pathlib import Path

follow = runpy.run_path(os.environ["EXAMPLE"])["follow"]


def fetch(path):
    with urllib.request.urlopen(os.environ["BACKEND"] + path) as response:
        return json.load(response)


async def run(user, url, channels):
    def report(**fields):
        print(json.dumps({"user": user, **fields}), flush=True)

    async def token():
        return fetch(f"/token/{user}")["token"]

    reason = await follow(
        url,
        channels,
        token,
        lambda name, data=None, *_: report(event=name, data=data),
        lambda: report(reload=fetch(f"/state/{user}")),
    )
    report(stop=reason)


async def main(feeds):
    await asyncio.gather(*(run(**feed) for feed in feeds))


asyncio.run(main(json.loads(Path(os.environ["FEEDS"]).read_text())))
