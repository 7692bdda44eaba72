import { decodeMessage, encodeMessage, type Message, MessageType } from "./cluster-messages";
import type { Links } from "./links";
import { RoomNames } from "./room-names";
import type { Emit, Packet, RoomEvent } from "./words";

/** Default time allowed for all servers to respond to a request. */
const REQUEST_TIMEOUT_MS = 5000;

/** How long a stopping node may still report servers as lost that have a link to another node. */
const LOST_REPORT_DELAY_MS = 1000;

/** Senders that are not servers. */
const EMITTERS: ReadonlySet<string> = new Set(["emitter", "redis"]);

const RESPONSE_TYPES: ReadonlyMap<MessageType, MessageType> = new Map([
  [MessageType.FetchSockets, MessageType.FetchSocketsResponse],
  [MessageType.ServerSideEmit, MessageType.ServerSideEmitResponse],
]);

/** The clusters of this process that have a link. */
const linkedClusters = new Set<Cluster>();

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
  responses: Response<object>[];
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

/** The other servers of an application, and requests to them. */
export class Cluster {
  readonly requests = new Map<string, PendingRequest>();
  private readonly servers = new Set<string>();
  private readonly names: RoomNames;
  private lastRequestId = 0;
  /** Whether `servers` may be incomplete: before the first link attempt has ended, and during a roll call. */
  private isDiscovering = true;
  private discoveryTimer: NodeJS.Timeout | undefined;
  private unconfirmedSubscriptions = 0;

  /** `namespaces` lists this server's namespaces. */
  constructor(
    private readonly links: Links,
    private readonly namespaces: () => Iterable<string>,
    private readonly handle: Handler,
    private readonly timeout = REQUEST_TIMEOUT_MS,
  ) {
    this.names = new RoomNames(links);
    links.on("up", () => this.discover());
    links.on("failed", () => this.discoveryTimer ?? this.endDiscovery());
    links.on("down", () => {
      if (links.linked.length === 0) return;
      // A roll call on the lost link never ends.
      this.discover();
      setTimeout(() => this.discover(), LOST_REPORT_DELAY_MS).unref();
    });
    links.on("primary", (link) => {
      if (link) {
        links.sendToPrimary({ subscribe: { nsp: "/", rooms: [this.names.serversKey] } });
        return void linkedClusters.add(this);
      }
      linkedClusters.delete(this);
      for (const id of this.servers) this.remove(id);
      this.endDiscovery();
    });
    links.on("word", (_link, { relay, lost }) => {
      if (relay) this.receive(decodeMessage(relay.body));
      else if (lost) this.remove(lost.id);
    });
  }

  /** The number of other servers. */
  get size(): number {
    return this.servers.size;
  }

  /** Whether there are certainly no other servers. */
  get isAlone(): boolean {
    return this.servers.size === 0 && !this.isDiscovering;
  }

  /**
   * Whether another server in this process has subscriptions that its node may not have applied yet. Programs expect a
   * join on one server to precede a later broadcast on another.
   */
  get hasUnconfirmedSibling(): boolean {
    if (linkedClusters.size < 2) return false;
    return [...linkedClusters].some((it) => it.unconfirmedSubscriptions > 0 && this.isSiblingOf(it));
  }

  /** Notes a new subscription, for `hasUnconfirmedSibling`. */
  trackSubscription(): void {
    if (linkedClusters.size < 2 || ![...linkedClusters].some((it) => this.isSiblingOf(it))) return;
    this.unconfirmedSubscriptions += 1;
    void this.links.sync().then(() => (this.unconfirmedSubscriptions -= 1));
  }

  /** Tells the other servers of a new namespace. Those of earlier versions keep a list of servers for each. */
  announce(nsp: string): void {
    if (this.links.primary) this.send(nsp, MessageType.InitialHeartbeat);
  }

  /** Answers an event if it is another server's roll call, and returns whether it was. */
  answerRollCall({ q, rooms }: RoomEvent): boolean {
    if (q === null || rooms[0] !== this.names.serversKey) return false;
    const { id } = this.links;
    this.links.sendToPrimary({ recipients: { q, sids: [id] } });
    this.links.sendToPrimary({ ack: { q, sid: id, p: [`30${JSON.stringify([id])}`] } });
    return true;
  }

  /** Sends a message to one other server, or to all. */
  send(nsp: string, type: MessageType, data?: object, to?: string): void {
    const application = this.links.application || undefined;
    this.links.relay(to ?? null, encodeMessage({ type, uid: this.links.id, nsp, application, data }));
  }

  /** Returns the responses of the servers that have the namespace. Rejects with a `RequestTimeout`. */
  request<Data>(nsp: string, type: MessageType, data: object, options: RequestOptions<Data> = {}): Promise<Response<Data>[]> {
    if (this.isAlone) return Promise.resolve([]);
    const requestId = String((this.lastRequestId += 1));
    this.send(nsp, type, { ...data, requestId }, options.to);
    return new Promise((resolve, reject) => {
      const missing = new Set(options.to === undefined ? this.servers : [options.to]);
      const responses: Response<object>[] = [];
      const timer = setTimeout(() => {
        this.requests.delete(requestId);
        // Without missing servers, it is the roll call that has not ended.
        reject(new RequestTimeout(responses, Math.max(missing.size, 1)));
        // Nobody reports a server that has failed together with its node.
        for (const id of missing) this.servers.delete(id);
        this.discover();
      }, options.timeout || this.timeout);
      this.requests.set(requestId, { ...options, missing, responses, timer, resolve } as PendingRequest);
    });
  }

  private isSiblingOf(other: Cluster): boolean {
    return other !== this && other.links.application === this.links.application;
  }

  /** Finds the other servers. The nodes know when all of them have answered a roll call. */
  private discover(): void {
    const { links } = this;
    if (!links.primary) return;
    for (const nsp of this.namespaces()) this.announce(nsp);
    if (!links.hasSubscriptions) return this.endDiscovery();
    this.isDiscovering = true;
    clearTimeout(this.discoveryTimer);
    const timer = (this.discoveryTimer = setTimeout(() => this.endDiscovery(), links.busyTimeout).unref());
    let [expected, answered] = [Infinity, 0];
    const endIfComplete = (): void => {
      if (answered >= expected && timer === this.discoveryTimer) this.endDiscovery();
    };
    const onCount = (count: number): void => {
      expected = count;
      endIfComplete();
    };
    const onAnswer = ([text]: Packet): void => {
      this.add((JSON.parse(text.slice(text.indexOf("["))) as string[])[0], true);
      answered += 1;
      endIfComplete();
    };
    const rollCall: Emit = { nsp: "/", rooms: [this.names.serversKey], except: [], volatile: false, p: ['2["roll call"]'] };
    links.ask(rollCall, links.busyTimeout, onCount, onAnswer);
  }

  private endDiscovery(): void {
    this.isDiscovering = false;
    clearTimeout(this.discoveryTimer);
    this.discoveryTimer = undefined;
    for (const [id, request] of this.requests) this.resolveIfComplete(id, request);
  }

  private receive(message: Message): void {
    const { type, uid, nsp, application = "", data } = message;
    if (application !== this.links.application || type === MessageType.AdapterClose) return;
    if (type === MessageType.Response || [...RESPONSE_TYPES.values()].includes(type)) return this.collect(message);
    if (!EMITTERS.has(uid)) this.add(uid, type === MessageType.Heartbeat);
    if (type === MessageType.InitialHeartbeat) return this.send(nsp, MessageType.Heartbeat, undefined, uid);
    const respond = (response: object): void => {
      if (data?.requestId === undefined) return;
      this.send(nsp, RESPONSE_TYPES.get(type) ?? MessageType.Response, { ...response, requestId: data.requestId }, uid);
    };
    if (type === MessageType.Ping || !this.handle(message, respond)) respond({ isAbsent: true, sockets: [] });
  }

  /** A server that answers an announcement also gets the requests that followed it. */
  private add(id: string, answersAnnouncement: boolean): void {
    if (this.servers.has(id)) return;
    this.servers.add(id);
    if (!answersAnnouncement || !this.isDiscovering) return;
    for (const request of this.requests.values()) {
      if (request.to === undefined && !request.responses.some(({ from }) => from === id)) request.missing.add(id);
    }
  }

  private remove(id: string): void {
    this.servers.delete(id);
    for (const [requestId, request] of this.requests) {
      request.missing.delete(id);
      this.resolveIfComplete(requestId, request);
    }
  }

  private collect({ uid, data }: Message<{ isAbsent?: boolean }>): void {
    this.servers.add(uid);
    const request = this.requests.get(data?.requestId ?? "");
    if (!request || data?.requestId === undefined) return;
    request.missing.delete(uid);
    if (!data.isAbsent) request.responses.push({ ...data, from: uid });
    const isFinal = request.to !== undefined || (!data.isAbsent && request.isFinal?.(data));
    if (isFinal) this.resolve(data.requestId, request);
    else this.resolveIfComplete(data.requestId, request);
  }

  private resolveIfComplete(id: string, request: PendingRequest): void {
    if (request.missing.size === 0 && !this.isDiscovering) this.resolve(id, request);
  }

  private resolve(id: string, request: PendingRequest): void {
    clearTimeout(request.timer);
    this.requests.delete(id);
    request.resolve(request.responses);
  }
}
