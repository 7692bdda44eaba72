import { decodeMessage, encodeMessage, type Message, MessageType } from "./cluster-messages";
import type { Links } from "./links";
import { ServerSet } from "./server-set";

/** Default time allowed for all servers to respond to a request. */
const REQUEST_TIMEOUT_MS = 5000;

const RESPONSE_TYPES: ReadonlyMap<MessageType, MessageType> = new Map([
  [MessageType.FetchSockets, MessageType.FetchSocketsResponse],
  [MessageType.ServerSideEmit, MessageType.ServerSideEmitResponse],
]);

/** A server's response to a request, with that server's id. */
export type Response<Data> = Data & { from: string };

/** Handles a message for a namespace. Returns `false` if this server does not have the namespace. */
type Handler = (message: Message, respond: (data: object) => void) => boolean;

interface RequestOptions<Data> {
  /** The only server to ask. */
  to?: string;
  timeout?: number;
  /** Ends the request without waiting for the other servers. */
  isFinal?: (response: Data) => boolean;
}

interface PendingRequest extends RequestOptions<object> {
  missing: Set<string>;
  /** Whether the node has yet to confirm which servers get the request. */
  awaitsRoster?: boolean;
  responses: Response<object>[];
  /** The servers that have responded, also those without the namespace. */
  responded: Set<string>;
  result: Promise<unknown>;
  timer: NodeJS.Timeout;
  resolve(responses: Response<object>[]): void;
}

/** Some servers have not responded in time. */
export class RequestTimeout extends Error {
  constructor(
    readonly received: object[],
    missingCount: number,
  ) {
    super(`timeout reached: only ${received.length} responses received out of ${received.length + missingCount}`);
  }
}

/** Messages and requests to the other servers of an application. */
export class Cluster {
  readonly requests = new Map<string, PendingRequest>();
  readonly servers: ServerSet;
  private lastRequestId = 0;

  constructor(
    private readonly links: Links,
    private readonly handle: Handler,
    private readonly timeout = REQUEST_TIMEOUT_MS,
  ) {
    this.servers = new ServerSet(links, (found) => this.onServersChanged(found));
    links.on("word", (_link, { relay }) => relay && this.receive(decodeMessage(relay.body)));
  }

  /** The number of other servers. */
  get size(): number {
    return this.servers.ids.size;
  }

  /** Whether there are certainly no other servers. */
  get isAlone(): boolean {
    return this.size === 0 && this.servers.isComplete;
  }

  /** Whether a request needs no round trip. A single `Server` responds at once, as Socket.IO does without an adapter. */
  get respondsLocally(): boolean {
    return this.isAlone && !(this.links.isAdapter && this.links.rosterLink);
  }

  /** Whether there may be other servers, and a link to them or its first attempt. */
  get canReachOthers(): boolean {
    return !this.isAlone && (this.links.primary !== undefined || this.links.isStarting);
  }

  /** Sends a message to one other server, or to all. */
  send(nsp: string, type: MessageType, data?: object, to?: string): void {
    const application = this.links.application || undefined;
    this.links.send({ relay: { to: to ?? null, body: encodeMessage({ type, uid: this.links.id, nsp, application, data }) } });
  }

  /** Returns the responses of the servers that have the namespace. Rejects with a `RequestTimeout`. */
  request<Data>(nsp: string, type: MessageType, data: object, options: RequestOptions<Data> = {}): Promise<Response<Data>[]> {
    if (this.respondsLocally) return Promise.resolve([]);
    const requestId = String((this.lastRequestId += 1));
    const link = options.to === undefined ? this.links.rosterLink : undefined;
    // The news of a server may be on its way, or waiting to be read. If the link is lost first, the request times out.
    link?.afterSync(() => link.node && this.onRosterConfirmed(requestId));
    this.send(nsp, type, { ...data, requestId }, options.to);
    return this.awaitResponses(requestId, options.to === undefined ? this.servers.ids : [options.to], options, link !== undefined);
  }

  /** Calls `callback` once it is certain that what has been sent so far went to all servers, or never. */
  ifAllReached(callback: () => void, timeout: number | undefined): void {
    if (this.servers.hasMissing) return;
    if (this.servers.isComplete) return callback();
    // A server that is found later never responds to this request.
    this.awaitResponses(String((this.lastRequestId += 1)), [], { timeout }).then(callback, () => undefined);
  }

  /** Resolves when the requests that are pending now have ended. */
  async finishRequests(): Promise<void> {
    await Promise.allSettled([...this.requests.values()].map(({ result }) => result));
  }

  private awaitResponses<Data>(requestId: string, ids: Iterable<string>, options: RequestOptions<Data>, awaitsRoster = false): Promise<Response<Data>[]> {
    const request = { ...options, awaitsRoster, missing: new Set(ids), responses: [], responded: new Set() } as unknown as PendingRequest;
    this.requests.set(requestId, request);
    request.result = new Promise((resolve, reject) => {
      request.resolve = resolve;
      request.timer = setTimeout(() => {
        this.requests.delete(requestId);
        // Without missing servers, it is their list that is incomplete.
        reject(new RequestTimeout(request.responses, Math.max(request.missing.size, 1)));
      }, options.timeout || this.timeout);
      // No response can arrive, and the process may be about to exit.
      if (this.links.isClosed) request.timer.unref();
    });
    return request.result as Promise<Response<Data>[]>;
  }

  private receive(message: Message): void {
    const { type, uid, nsp, application = "", data } = message;
    if (application !== this.links.application) return;
    if (type === MessageType.Response || [...RESPONSE_TYPES.values()].includes(type)) return this.collect(message);
    const respond = (response: object): void => {
      if (data?.requestId === undefined) return;
      this.send(nsp, RESPONSE_TYPES.get(type) ?? MessageType.Response, { ...response, requestId: data.requestId }, uid);
    };
    if (type === MessageType.Ping || !this.handle(message, respond)) respond({ isAbsent: true, sockets: [] });
  }

  private onRosterConfirmed(requestId: string): void {
    const request = this.requests.get(requestId);
    if (!request) return;
    request.awaitsRoster = false;
    for (const id of this.servers.ids) if (!request.responded.has(id)) request.missing.add(id);
    this.resolveIfComplete(requestId, request);
  }

  private onServersChanged(found: string[]): void {
    const { ids, isComplete } = this.servers;
    for (const [requestId, request] of this.requests) {
      for (const id of found) if (request.to === undefined && !request.responded.has(id)) request.missing.add(id);
      for (const id of request.missing) if (isComplete && !ids.has(id)) request.missing.delete(id);
      this.resolveIfComplete(requestId, request);
    }
  }

  private collect({ uid, data }: Message<{ isAbsent?: boolean }>): void {
    const request = this.requests.get(data?.requestId ?? "");
    if (!request || data?.requestId === undefined) return;
    request.missing.delete(uid);
    request.responded.add(uid);
    if (!data.isAbsent) request.responses.push({ ...data, from: uid });
    const isFinal = request.to !== undefined || (!data.isAbsent && request.isFinal?.(data));
    if (isFinal) this.resolve(data.requestId, request);
    else this.resolveIfComplete(data.requestId, request);
  }

  private resolveIfComplete(id: string, request: PendingRequest): void {
    if (request.missing.size === 0 && !request.awaitsRoster && this.servers.isComplete) this.resolve(id, request);
  }

  private resolve(id: string, request: PendingRequest): void {
    clearTimeout(request.timer);
    this.requests.delete(id);
    request.resolve(request.responses);
  }
}
