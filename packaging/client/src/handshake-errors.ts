// Reports the failed attempts to connect that Socket.IO retries by itself.
import type { Socket } from "socket.io-client";
import type { ClientError } from "./types.js";

const CODE_BY_STATUS: Record<string, string> = { 401: "unauthorized", 403: "forbidden", 429: "rate_limited", 503: "unavailable" };

/** The parts of Engine.IO's errors and close details that tell a refusal's reason. */
interface Failure {
  description?: { message?: string } | number | string;
  context?: { reason?: unknown };
}

/** Reports each code once until the socket connects. */
export function reportHandshakeErrors(socket: Socket, onError: (error: ClientError) => void): void {
  const reported = new Set<string>();
  let hasConnected = false;

  function report(reason: string, cause: unknown): void {
    const code = refusalCode(cause ?? {}) ?? "connection_failed";
    if (reported.has(code)) return;
    reported.add(code);
    // Deferred, so that a handler that throws cannot prevent the retry.
    queueMicrotask(() => onError({ code, message: `could not connect: ${reason}`, cause }));
  }

  socket.io.on("open", () => (hasConnected = false));
  socket.on("connect", () => {
    hasConnected = true;
    reported.clear();
  });
  socket.on("connect_error", (error) => socket.active && report(error.message, error));
  socket.on("disconnect", (reason, details) => !hasConnected && reason === "transport close" && report(reason, details));
}

/** Reads the HTTP status or the close frame. Browsers hide the status of a WebSocket handshake. */
function refusalCode({ description, context }: Failure): string | undefined {
  const status = typeof description === "object" ? description?.message?.match(/response: (\d+)/)?.[1] : description;
  return CODE_BY_STATUS[String(status)] ?? Object.values(CODE_BY_STATUS).find((code) => code === String(context?.reason));
}
