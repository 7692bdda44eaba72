// Holds the emits that Socket.IO has buffered offline until the subscriptions are restored. It sends
// them before `connect` and has no option against that, so two of its methods are replaced. The emits
// stay in `sendBuffer`, where their timeouts and acknowledgements work as usual.
import type { Socket } from "socket.io-client";
import { LEAVE_EVENT } from "./protocol.js";

type Packet = Socket["sendBuffer"][number];

interface SocketInternals {
  emitBuffered(): void;
  packet(packet: Packet): void;
  notifyOutgoingListeners(packet: Packet): void;
}

const EVENT_PACKET_TYPE = 2;

/** Returns the function that sends the held emits. */
export function holdOfflineEmits(socket: Socket): () => void {
  const internals = socket as unknown as SocketInternals;
  const [emitBuffered, send] = [internals.emitBuffered.bind(socket), internals.packet.bind(socket)];
  /** Emits that wait only to stay in order, and that `onAnyOutgoing` has seen. */
  const announced = new WeakSet<Packet>();
  internals.emitBuffered = () => {
    const held = socket.sendBuffer.splice(0);
    emitBuffered();
    socket.sendBuffer = held;
  };
  internals.packet = (packet) => {
    if (socket.sendBuffer.length === 0 || !isApplicationEvent(packet)) return send(packet);
    announced.add(packet);
    socket.sendBuffer.push(packet);
  };
  // Socket.IO also buffers a request if the heartbeat is overdue.
  socket.on("disconnect", () => (socket.sendBuffer = socket.sendBuffer.filter(isApplicationEvent)));
  return () => {
    for (const packet of socket.sendBuffer.splice(0)) {
      if (!announced.has(packet)) internals.notifyOutgoingListeners(packet);
      send(packet);
    }
  };
}

function isApplicationEvent({ type, data }: Packet): boolean {
  if (type !== EVENT_PACKET_TYPE) return false;
  const name = String(data[0]);
  return name !== LEAVE_EVENT && name !== "auth:refresh" && !name.startsWith("subscribe:");
}
