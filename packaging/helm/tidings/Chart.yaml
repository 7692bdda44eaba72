apiVersion: v2
name: tidings
description: A Socket.IO gateway that runs as a cluster without Redis or sticky sessions
type: application
version: 0.6.0
appVersion: "0.6.0"
keywords: [socket.io, websocket, realtime]
annotations:
  licenses: MIT OR Apache-2.0
