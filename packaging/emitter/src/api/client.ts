import { Attempts, NodeList } from "../failover";
import { PROBE_TIMEOUT_MS, QuorumSearch } from "../quorum-search";
import { type NodeOptions, readAddresses, readKey } from "../settings";
import {
  BatchCall,
  type Call,
  ClusterCall,
  ConfirmedCall,
  DeleteSessionCall,
  DisconnectSocketCall,
  EmitCall,
  GetSessionCall,
  SingleCall,
  SocketActionCall,
} from "./calls";
import { ApiError, isOutage } from "./error";
import { Pool } from "./pool";
import { encodeEmit, encodeJson, encodePath, encodeQuery, type Request } from "./request";
import { Batcher } from "./stream/batcher";
import { type StreamApi, StreamLog, WRITE_TIMEOUT_MS } from "./stream/log";
import { StopWatcher } from "./stream/stop-watcher";
import type { RoomOptions, Stream, StreamOptions, StreamSource } from "./stream/types";
import { StreamWriter } from "./stream/writer";
import { type Outcome, send } from "./transport";
import { Turns } from "./turns";
import type {
  Accepted,
  Acknowledged,
  Affected,
  AnyEvents,
  DeletedHistory,
  DeleteHistoryQuery,
  Disconnect,
  Emit,
  History,
  HistoryQuery,
  LoggedOut,
  Members,
  NewSession,
  OccupiedRooms,
  OccupiedRoomsQuery,
  PageQuery,
  Presence,
  Session,
  TradingEmit,
} from "./types";

const DEFAULT_TIMEOUT_MS = 20_000;
/** How long a node recognizes a retry by its id. */
const MAX_TIMEOUT_MS = 120_000;
/** How long a page waits for its offset. */
const OFFSET_TIMEOUT_MS = 1000;
/** A retry with less time than this would only make the outcome unknown. */
const MIN_ATTEMPT_MS = 50;
const UNSENT_MESSAGE = "the call was not sent, because the earlier ones have not succeeded in time";
const PROBE: Request = { method: "POST", path: "/emit/batch", body: "[]", expects: "results" };

export interface ApiOptions extends NodeOptions {
  /** How long a call may take with all its retries, in milliseconds. Defaults to 20,000. */
  timeout?: number | undefined;
}

type EmitWithoutAck<Events> = (Emit<Events> & { ack?: undefined }) | TradingEmit;

/** A client of the HTTP API. Each call returns the node's response, or throws an `ApiError`. */
export class Api<Events = AnyEvents> {
  private readonly nodes: NodeList;
  private readonly search: QuorumSearch;
  /** Separate, because a node that is too slow for a probe may still confirm a call. */
  private readonly probes: QuorumSearch;
  private readonly pools: ReadonlyMap<string, Pool>;
  /** Separate, so that calls of one kind, such as an import or many streams, delay neither a logout nor a page. */
  private readonly turns = { emits: new Turns(), acks: new Turns(), polls: new Turns(), offsets: new Turns(), others: new Turns() };
  private readonly streamApi: StreamApi = {
    emit: (emit, timeoutMs) => this.run(new EmitCall(encodeEmit(emit)), this.turns.emits, timeoutMs),
    history: (room, query) => this.run(historyCall(room, query), this.turns.polls),
  };
  /** A Cloudflare Worker cancels the timers and fetches of a request that ends, so its streams share none. */
  private readonly sharedStreamParts = globalThis.navigator?.userAgent === "Cloudflare-Workers" ? undefined : this.createStreamParts();
  private readonly timeoutMs: number;
  /** A function, so that logging the client does not show the key. */
  private readonly key: () => string;

  /** Throws a `TypeError` if an option is invalid. */
  constructor(options: ApiOptions = {}) {
    if (typeof options !== "object") throw new TypeError("the options must be an object, such as { url, key }");
    // These are options of `Emitter`. Without the first, a broadcast would reach every application.
    if ("application" in options) throw new TypeError("Api has no option `application`; pass it in each call");
    if ("ca" in options) throw new TypeError("Api has no option `ca`; in Node.js, set NODE_EXTRA_CA_CERTS");
    const key = readKey(options);
    if (/[^ -~]/.test(key)) throw new TypeError("the API key must consist of printable ASCII characters");
    this.key = () => key;
    this.nodes = new NodeList(readAddresses(options));
    this.search = new QuorumSearch(this.nodes.addresses);
    this.probes = new QuorumSearch(this.nodes.addresses);
    this.pools = new Map(this.nodes.addresses.map((address) => [address, new Pool(address)]));
    this.timeoutMs = Number(options.timeout ?? DEFAULT_TIMEOUT_MS);
    if (!(this.timeoutMs >= 1 && this.timeoutMs <= MAX_TIMEOUT_MS)) {
      throw new TypeError(`timeout must be from 1 to ${MAX_TIMEOUT_MS} milliseconds`);
    }
  }

  /** Emits an event. With `ack`, returns the clients' acknowledgements. */
  emit(emit: EmitWithoutAck<Events>): Promise<Accepted>;
  emit(emit: Emit<Events> & { ack: object }): Promise<Acknowledged>;
  emit(emit: Emit<Events> | TradingEmit): Promise<Accepted | Acknowledged>;
  // Never selected. TypeScript explains a mistake by the last overload, which should not be about trading routes.
  emit(emit: Emit<Events>): Promise<Accepted | Acknowledged>;
  async emit(emit: unknown): Promise<unknown> {
    return await this.run(new EmitCall(encodeEmit(emit)));
  }

  /** Emits up to 1,000 events in order. If any fails, throws an error with the `results` of all. */
  emitBatch(emits: readonly EmitWithoutAck<Events>[]): Promise<{ results: Accepted[] }>;
  emitBatch(emits: readonly (Emit<Events> | TradingEmit)[]): Promise<{ results: (Accepted | Acknowledged)[] }>;
  async emitBatch(emits: unknown): Promise<unknown> {
    if (!Array.isArray(emits)) throw new ApiError("invalid_params", "a batch must be an array of emits");
    return await this.run(new BatchCall(emits.map((emit) => new EmitCall(encodeEmit(emit)))));
  }

  /** Creates a session, or replaces the one with the same `sessionID`. */
  async createSession(session: NewSession): Promise<Session> {
    const request: Request = { method: "POST", path: "/sessions", body: encodeJson(session), expects: "sessionID" };
    // Without an id, each attempt leaves an unused session behind.
    return await this.run(new ClusterCall(request, Boolean(session?.sessionID)));
  }

  async getSession(sessionId: string): Promise<Session> {
    return await this.run(new GetSessionCall({ method: "GET", path: encodePath`/sessions/${sessionId}`, expects: "sessionID" }));
  }

  /** Ends a session, and disconnects its sockets. */
  async deleteSession(sessionId: string): Promise<LoggedOut> {
    return await this.run(new DeleteSessionCall({ method: "DELETE", path: encodePath`/sessions/${sessionId}` }));
  }

  /** Ends a user's sessions, revokes their tokens, and disconnects their sockets. */
  async logOutUser(userId: string): Promise<LoggedOut> {
    return await this.run(new ConfirmedCall({ method: "DELETE", path: encodePath`/users/${userId}/sessions` }));
  }

  /** Revokes the tokens of one device, and disconnects its sockets. */
  async logOutDevice(userId: string, device: string): Promise<LoggedOut> {
    return await this.run(new ConfirmedCall({ method: "DELETE", path: encodePath`/users/${userId}/devices/${device}` }));
  }

  /** Adds connected sockets to a room. */
  async join(room: string, members: Members): Promise<Affected> {
    return await this.run(new SocketActionCall(encodePath`/rooms/${room}/join`, encodeJson(members)));
  }

  /** Removes sockets from a room, also those that are offline and could recover. */
  async leave(room: string, members: Members): Promise<Affected> {
    return await this.run(new SocketActionCall(encodePath`/rooms/${room}/leave`, encodeJson(members)));
  }

  async disconnectUser(userId: string, options: Disconnect = {}): Promise<Affected> {
    return await this.run(new SocketActionCall(encodePath`/users/${userId}/disconnect`, encodeJson(options)));
  }

  async disconnectSocket(socketId: string, options: Disconnect = {}): Promise<Affected> {
    return await this.run(new DisconnectSocketCall(encodePath`/sockets/${socketId}/disconnect`, encodeJson(options)));
  }

  /** Returns one page of the users in a room. */
  async presence(room: string, query: PageQuery = {}): Promise<Presence> {
    const path = encodePath`/rooms/${room}/presence` + encodeQuery(query);
    return await this.run(new ClusterCall({ method: "GET", path, expects: "users" }));
  }

  /** Returns one page of a channel's occupied rooms. The hook's reports continue the list. */
  async occupiedRooms(channel: string, query: OccupiedRoomsQuery = {}): Promise<OccupiedRooms> {
    const path = encodePath`/channels/${channel}/occupied` + encodeQuery(query);
    return await this.run(new SingleCall({ method: "GET", path, expects: "rooms" }));
  }

  /** Returns one page of a recoverable room's events. */
  async history(room: string, query: HistoryQuery = {}): Promise<History<Events>> {
    return await this.run(historyCall(room, query));
  }

  /** Returns the offset after a recoverable room's newest event, or `null` if no node tells it within a second. */
  async offset(room: string, { namespace }: RoomOptions = {}): Promise<string | null> {
    try {
      const call = historyCall(room, { namespace, order: "newest", limit: 1 });
      return (await this.run<History>(call, this.turns.offsets, Math.min(this.timeoutMs, OFFSET_TIMEOUT_MS))).upTo;
    } catch (error) {
      if (isOutage(error)) return null;
      throw error;
    }
  }

  /** Starts a stream in a new recoverable room, and then writes the source's chunks to it in the background. */
  async startStream(room: string, source: StreamSource, { namespace, onError }: StreamOptions = {}): Promise<Stream> {
    const { batcher, stops } = this.sharedStreamParts ?? this.createStreamParts();
    const logError = (error: unknown): void => console.error(`tidings: the stream in ${room} has failed:`, error);
    return await new StreamWriter(new StreamLog(this.streamApi, { room, namespace }), batcher).start(stops, source, onError ?? logError);
  }

  /** Stops a stream, whichever process writes it. Has no effect on one that has ended. */
  async stopStream(room: string, { namespace }: RoomOptions = {}): Promise<void> {
    await new StreamLog(this.streamApi, { room, namespace }).stop();
  }

  /** Deletes a room's stored events and last values. */
  async deleteHistory(room: string, query: DeleteHistoryQuery = {}): Promise<DeletedHistory> {
    const path = encodePath`/rooms/${room}/history` + encodeQuery(query);
    return await this.run(new SingleCall({ method: "DELETE", path, expects: "upTo" }));
  }

  /** Returns what streams share. */
  private createStreamParts(): { batcher: Batcher; stops: StopWatcher } {
    return { batcher: new Batcher((call) => this.run(call, this.turns.emits, WRITE_TIMEOUT_MS)), stops: new StopWatcher(this.streamApi) };
  }

  private send(address: string, request: Request, timeoutMs: number): Promise<Outcome> {
    return send(this.pools.get(address) as Pool, this.key(), request, timeoutMs);
  }

  private run<Response>(call: Call, turns = this.turnsOf(call), timeoutMs = this.timeoutMs): Promise<Response> {
    const calledAt = performance.now();
    return turns.run(timeoutMs + (call.ackTimeoutMs ?? 0), () => this.runInTurn<Response>(call, turns, timeoutMs, calledAt));
  }

  private turnsOf(call: Call): Turns {
    if (call.ackTimeoutMs !== undefined) return this.turns.acks;
    return isEmit(call) ? this.turns.emits : this.turns.others;
  }

  private async runInTurn<Response>(call: Call, turns: Turns, timeoutMs: number, calledAt: number): Promise<Response> {
    // The wait for a turn counts only while no call is answered, so that an outage fails all calls in time.
    const deadline = Math.max(calledAt, turns.answeredAt) + timeoutMs;
    const attempts = new Attempts(this.nodes);
    const isTooLate = performance.now() > Math.max(calledAt + MIN_ATTEMPT_MS, deadline - MIN_ATTEMPT_MS);
    if (isTooLate) call.record({ error: new ApiError("connection_failed", UNSENT_MESSAGE) });
    else await this.sendWithRetries(call, turns, attempts, deadline);
    if (call instanceof ClusterCall && call.isIsolated) await this.searchForQuorum(call, attempts, deadline);
    const result = call.finish();
    if (result instanceof ApiError) throw result;
    return result as Response;
  }

  private async sendWithRetries(call: Call, turns: Turns, attempts: Attempts, deadline: number): Promise<void> {
    const { ackTimeoutMs } = call;
    for (let remainingMs = Math.max(deadline - performance.now(), 1); remainingMs > 0; remainingMs = deadline - performance.now()) {
      const timeoutMs = ackTimeoutMs === undefined ? Math.min(remainingMs, attempts.timeoutMs) : remainingMs + ackTimeoutMs;
      const outcome = await this.send(attempts.address, call.request, timeoutMs);
      // A failover must not leave the client at a wrong address for good.
      if ("error" in outcome && ["invalid_response", "unauthorized"].includes(outcome.error.code)) {
        this.nodes.moveFrom(attempts.address);
      }
      const failure = call.record(outcome);
      if (!failure) {
        turns.answeredAt = performance.now();
        if (isEmit(call) && "body" in outcome && outcome.isCutOff) await this.leaveCutOffNode(attempts.address, deadline);
        return;
      }
      const now = performance.now();
      const delayMs = attempts.fail(failure, now);
      const mayRetry = ackTimeoutMs === undefined || failure.kind === "connection_failed";
      if (!mayRetry || now + delayMs + MIN_ATTEMPT_MS > deadline) break;
      await new Promise((resolve) => setTimeout(resolve, delayMs));
    }
    attempts.giveUp();
  }

  /** Repeats a call at the other addresses, and stays with the first whose node is not isolated. */
  private async searchForQuorum(call: ClusterCall, { address: isolated, timeoutMs }: Attempts, deadline: number): Promise<void> {
    for (const address of this.search.plan(isolated, call.isIdempotent)) {
      const remainingMs = deadline - performance.now();
      if (remainingMs < MIN_ATTEMPT_MS) return;
      const outcome = await this.send(address, call.request, Math.min(remainingMs, timeoutMs));
      this.search.record(address, isTimeout(outcome));
      call.record(outcome);
      if (call.isIsolated) continue;
      this.nodes.current = address;
      return;
    }
  }

  /** Selects the first other node that takes emits and is not cut off, if there is one. */
  private async leaveCutOffNode(cutOff: string, deadline: number): Promise<void> {
    for (const address of this.probes.planProbes(cutOff)) {
      const remainingMs = deadline - performance.now();
      if (remainingMs < MIN_ATTEMPT_MS) return;
      const outcome = await this.send(address, PROBE, Math.min(remainingMs, PROBE_TIMEOUT_MS));
      this.probes.record(address, isTimeout(outcome));
      if ("error" in outcome || outcome.isCutOff) continue;
      this.nodes.current = address;
      return;
    }
  }
}

function historyCall(room: string, query: HistoryQuery): ClusterCall {
  return new ClusterCall({ method: "GET", path: encodePath`/rooms/${room}/history` + encodeQuery(query), expects: "events" });
}

function isEmit(call: Call): boolean {
  return call instanceof EmitCall || call instanceof BatchCall;
}

function isTimeout(outcome: Outcome): boolean {
  return "error" in outcome && outcome.failure?.isTimeout === true;
}
