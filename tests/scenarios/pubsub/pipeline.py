"""Publishes through redis-py's default pipeline, a transaction: pipeline.py REDIS_URL MESSAGE."""

import sys

import redis

url, message = sys.argv[1:]
for protocol in (2, 3):
    pipeline = redis.from_url(url, protocol=protocol).pipeline()
    assert pipeline.publish("socketio", message).publish("socketio", message).execute() == [1, 1]
