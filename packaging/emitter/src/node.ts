import { X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import { Agent as HttpAgent, request as httpRequest } from "node:http";
import { Agent as HttpsAgent, request as httpsRequest } from "node:https";
import { addressHint, describeNetworkError, keyHint } from "./diagnosis";

/** How long a node may take for an answer, in milliseconds. It gives up itself long before. */
const ANSWER = 20_000;

/** How long an unused connection stays open, so that a discarded emitter holds none. */
const IDLE_TIMEOUT_MS = 1000;

/** What became of one emit. */
export interface Result {
  id?: string;
  kept?: boolean;
  error?: { code: string; message: string };
}

/** What a node answered to a list of emits. */
export interface Answer {
  status: number;
  /** One for each emit, if the list was taken. */
  results: Result[] | undefined;
  /** The error code, unless the response is from a proxy. */
  code: string;
  /** What it complained of. */
  message: string;
  /** What may be wrong with the address or the key, if it is that. */
  hint: string;
  /** When to come again, in milliseconds, if it said so. */
  after: number;
  /** Whether the node lacks a quorum that other nodes may have. */
  isCutOff: boolean;
}

/** The HTTP API of a node, over one connection that is kept. */
export class Node {
  private readonly url: URL;
  private readonly agent: HttpAgent;

  constructor(
    private readonly address: string,
    private readonly key: string,
    ca: string | undefined,
  ) {
    this.url = new URL(`${address}/api/v1/emit/batch`);
    const options = { keepAlive: true, maxSockets: 1, timeout: IDLE_TIMEOUT_MS };
    this.agent = this.url.protocol === "https:" ? new HttpsAgent({ ...options, ca: ca && authorities(ca) }) : new HttpAgent(options);
  }

  /** Sends emits, each as JSON. Fails if there is no answer. */
  post(emits: string[], connectTimeoutMs: number, timeoutMs = ANSWER): Promise<Answer> {
    const body = Buffer.from(`[${emits.join(",")}]`);
    const send = this.url.protocol === "https:" ? httpsRequest : httpRequest;
    const headers = {
      authorization: `Bearer ${this.key}`,
      "content-type": "application/json",
      "content-length": body.length,
      "tidings-cancel-on-close": "true",
    };
    return new Promise((resolve, reject) => {
      const options = { agent: this.agent, headers, method: "POST", timeout: timeoutMs };
      const request = send(this.url, options, (response) => {
        const parts: Buffer[] = [];
        response.on("data", (part: Buffer) => parts.push(part));
        response.on("error", reject);
        response.on("end", () => {
          const after = Number(response.headers["retry-after"] ?? 0) * 1000 || 0;
          const status = response.statusCode ?? 0;
          const body = read(Buffer.concat(parts).toString(), emits.length);
          const isCutOff = "tidings-cut-off" in response.headers;
          resolve({ status, after, isCutOff, ...body, hint: body.results ? "" : this.hint(status, body.message) });
        });
      });
      request.on("timeout", () => request.destroy(new Error("the node did not respond")));
      request.on("socket", (socket) => {
        if (!socket.connecting) return;
        // If a write fails after an early response such as 413, Node.js has already removed its own listener.
        socket.on("error", () => {});
        const timer = setTimeout(() => {
          request.destroy(Object.assign(new Error("the connect timed out"), { code: "ETIMEDOUT", syscall: "connect" }));
        }, connectTimeoutMs);
        for (const event of ["connect", "close"]) socket.once(event, () => clearTimeout(timer));
      });
      request.on("error", (error) => {
        error.message = `${this.address}: ${describeNetworkError(error)}`;
        reject(error);
      });
      request.end(body);
    });
  }

  private hint(status: number, message: string): string {
    const isElse = status === 404 || (status < 500 && !message);
    return keyHint(status, this.key) || (isElse ? addressHint(this.address) : "");
  }
}

function authorities(file: string): string {
  try {
    const pem = readFileSync(file, "utf8");
    // Others would be left out without a word.
    new X509Certificate(pem);
    return pem;
  } catch (error) {
    throw new TypeError(`the CA file ${file} cannot be used: ${(error as Error).message}`, { cause: error });
  }
}

function read(text: string, count: number): Pick<Answer, "results" | "code" | "message"> {
  try {
    const { results, error } = JSON.parse(text) as Result & { results?: Result[] };
    const isComplete = Array.isArray(results) && results.length === count;
    return { results: isComplete ? results : undefined, code: error?.code ?? "", message: error?.message ?? "" };
  } catch {
    // A proxy answered.
    return { results: undefined, code: "", message: "" };
  }
}
