// Holds the emits that Socket.IO has buffered offline until the rooms are rejoined, and new ones
// while the connection is in doubt. It sends its buffer before `connect` and has no option against
// that, so two of its methods are replaced. The emits stay in `sendBuffer`, where their timeouts
// and acknowledgements work as usual.
import type { Socket } from "socket.io-client";
import type { Liveness } from "./liveness.js";
import { LEAVE_EVENT, type Packet, PACKET_TYPE, SET_PRESENCE_EVENT } from "./protocol.js";

interface SocketInternals {
  emitBuffered(): void;
  packet(packet: Packet): void;
  notifyOutgoingListeners(packet: Packet): void;
}

/** Returns the function that sends the held emits. */
export function holdOfflineEmits(socket: Socket, liveness: Liveness): () => void {
  const internals = socket as unknown as SocketInternals;
  const [emitBuffered, send] = [internals.emitBuffered.bind(socket), internals.packet.bind(socket)];
  /** Emits that were made while connected, and that `onAnyOutgoing` has seen. */
  const announced = new WeakSet<Packet>();
  internals.emitBuffered = () => {
    const held = socket.sendBuffer.splice(0);
    emitBuffered();
    socket.sendBuffer = held;
  };
  internals.packet = (packet) => {
    // A page that emits and then disconnects cannot wait for the probe.
    const isLastChance = packet.type === PACKET_TYPE.disconnect && liveness.isInDoubt;
    if (isLastChance && announced.has(socket.sendBuffer[0]) && liveness.check()) sendHeld();
    const mustWait = socket.sendBuffer.length > 0 || liveness.isInDoubt;
    if (!mustWait || !isApplicationEvent(packet)) return send(packet);
    announced.add(packet);
    socket.sendBuffer.push(packet);
  };
  // Socket.IO also buffers a request if the heartbeat is overdue.
  socket.on("disconnect", () => (socket.sendBuffer = socket.sendBuffer.filter(isApplicationEvent)));
  return () => {
    if (liveness.check() && !liveness.isInDoubt) sendHeld();
  };

  function sendHeld(): void {
    for (const packet of socket.sendBuffer.splice(0)) {
      if (!announced.has(packet)) internals.notifyOutgoingListeners(packet);
      send(packet);
    }
  }
}

function isApplicationEvent({ type, data }: Packet): boolean {
  if (type !== PACKET_TYPE.event) return false;
  const name = String(data[0]);
  return ![LEAVE_EVENT, SET_PRESENCE_EVENT, "auth:refresh"].includes(name) && !name.startsWith("subscribe:");
}
