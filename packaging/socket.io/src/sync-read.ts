/** Reads a socket without the event loop, for a process that is exiting. */
import { readSync } from "node:fs";
import type { Socket } from "node:net";
import { TLSSocket } from "node:tls";

/** The private part of a socket that allows this. */
interface SocketHandle {
  /** Negative on Windows. */
  fd?: number;
  /** Decrypts bytes as if they had been read. Only TLS sockets have it. */
  receive?(ciphertext: Buffer): void;
}

let buffer: Buffer | undefined;

/**
 * Reads once. Plain bytes go to `receive`, and decrypted ones to the socket's usual reader. The result is "unreadable"
 * if the socket does not allow this.
 */
export function readOnce(socket: Socket, receive: (bytes: Buffer) => void): "data" | "empty" | "end" | "unreadable" {
  const handle = (socket as unknown as { _handle: SocketHandle | null })._handle;
  if (handle?.fd === undefined || handle.fd < 0 || socket.connecting) return "unreadable";
  buffer ??= Buffer.allocUnsafeSlow(65_536);
  let length = 0;
  try {
    length = readSync(handle.fd, buffer);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === "EAGAIN") return "empty";
  }
  if (length === 0) return "end";
  const bytes = Buffer.from(buffer.subarray(0, length));
  if (socket instanceof TLSSocket) handle.receive?.(bytes);
  else receive(bytes);
  return "data";
}
