"""A chat server with its framework's Redis message queue: server.py flask|asyncio REDIS_URL HOST PORT."""

import logging
import sys

import socketio
from aiohttp import web
from flask import Flask
from flask_socketio import SocketIO

framework, url, host, port = sys.argv[1:]
logging.disable(logging.ERROR)

if framework == "flask":
    app = Flask("chat")
    server = SocketIO(app, message_queue=url, async_mode="threading")
    server.on("say")(lambda data: server.emit("said", data))
    server.run(app, host=host, port=int(port), allow_unsafe_werkzeug=True)
else:
    server = socketio.AsyncServer(client_manager=socketio.AsyncRedisManager(url))

    @server.on("say")
    async def say(_sid, data):
        await server.emit("said", data)

    app = web.Application()
    server.attach(app)
    web.run_app(app, host=host, port=int(port))
