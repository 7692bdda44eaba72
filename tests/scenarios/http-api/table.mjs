// What each route of routes.json must do, by the route's field `call`.
//
// A row's `prepare(user, nodes)` sets up a client at another node, and returns the call:
// - `params`, `query` and `body` make the request. `params` fills the path's placeholders in order.
// - `meanwhile()` is a change that the called node misses, if the state lets it.
// - `verify(body, wave)` checks a response that claims to cover the client's node. It runs during the fault, unless
//   that node is the faulty one.
// - `verifyDelivery(body, wave)` does so for an emit or an adapter's client, after the repair.
// Both return `NO_PROMISE` if the response, or a client's `recovered: false`, says that the effect may be missing.
import assert from "node:assert/strict";
import { connectClient as connectToServer } from "../../clients/adapter/support.mjs";
import { takeOffline } from "../../clients/lib/clients.mjs";
import { ADAPTER_APPLICATION, waitUntil } from "./cluster.mjs";

export const NO_PROMISE = "no promise";
const ACK_TIMEOUT_MS = 5000;
/** The called node owns a third of the slots, so it is likely to own the slot of one of this many rooms. */
const ROOMS_FOR_ALL_OWNERS = 8;

/** Each target of an emit, with the channels that its client needs. */
const TARGETS = {
  "a live room": { channels: ["live"], address: (id) => ({ room: `live:${id}` }) },
  "a recoverable room": { channels: ["chat"], address: (id) => ({ room: `chat:${id}` }), isRecoverable: true },
  "a user": { channels: [], address: (id) => ({ user: id }), isRecoverable: true },
};

function expectDelivery(user, event, isRecoverable) {
  const countCopies = () => user.events.filter((it) => it.event === event && it.data.to === user.id).length;
  return async ({ kept }, { mayLoseLiveEvents }) => {
    if (isRecoverable) assert.equal(typeof kept, "boolean", "the response lacks `kept`");
    if (isRecoverable ? !kept : mayLoseLiveEvents) return NO_PROMISE;
    const hasArrived = () => countCopies() > 0;
    if (!isRecoverable) await user.waitFor("the event arrives", hasArrived);
    else if (!(await user.recoversUntil("the event arrives", hasArrived))) return NO_PROMISE;
    assert.equal(countCopies(), 1, "the event arrived more than once");
  };
}

/** Returns the rows of a route that takes emits. `wrap` makes a request's body of one emit. */
function emitRows(status, { wrap = (emit) => emit, unwrap } = {}) {
  return Object.entries(TARGETS).map(([name, { channels, address, isRecoverable }]) => ({
    name: `to ${name}`,
    status,
    unwrap,
    async prepare(user) {
      await user.connect(...channels);
      const body = wrap({ ...address(user.id), event: "news", data: { to: user.id } });
      return { body, verifyDelivery: expectDelivery(user, "news", isRecoverable) };
    },
  }));
}

const ackRow = {
  name: "with an acknowledgement",
  status: 200,
  async prepare(user) {
    await user.connect();
    user.socket.on("question", (acknowledge) => acknowledge(user.id));
    const verify = ({ responses, missing }) => {
      if (missing.includes(user.socketId)) return NO_PROMISE;
      assert.deepEqual(responses, [user.id], "the client has neither answered nor is it missing");
    };
    return { body: { user: user.id, event: "question", ack: { timeoutMs: ACK_TIMEOUT_MS } }, verify };
  },
};

function tradingRow(event, { channel, isRecoverable = false }) {
  const prepare = async (user) => {
    await user.connect(...(channel ? [channel] : []));
    // The id is also the symbol.
    return { params: [user.id, user.id], body: { to: user.id }, verifyDelivery: expectDelivery(user, event, isRecoverable) };
  };
  return { status: 202, prepare };
}

/** Returns a row whose client has subscribed to `channels`. `describe(user)` returns the call. */
function clientRow(fields, channels, describe) {
  const prepare = async (user) => {
    await user.connect(...channels);
    return describe(user);
  };
  return { ...fields, prepare };
}

/** A node without a quorum must serve these rows, and list the nodes that it lacks. */
const READ = { status: 200, needsNoQuorum: true };
const CHANGE = { status: 202, needsNoQuorum: true, reachesAbsentNode: true };
const LOGOUT = { status: 204, needsNoQuorum: true, reachesAbsentNode: true };

const idsOf = (sockets) => sockets.map(({ id }) => id);

function assertListsSocket(user, { count, sockets }) {
  assert.deepEqual([count, idsOf(sockets)], [1, [user.socketId]], "the connected client is not listed");
}

function membershipRows(isJoin) {
  return Object.entries({ live: "a live room", chat: "a recoverable room" }).map(([prefix, name]) =>
    clientRow({ ...CHANGE, name }, [...(prefix === "chat" ? ["trades"] : []), ...(isJoin ? [] : [prefix])], (user) => ({
      params: [`${prefix}:${user.id}`],
      body: { users: [user.id] },
      async verify({ sockets }, { homeReturned }) {
        // A node that has only just returned may fail to store the client's new rooms, and then makes it reconnect.
        const receives = await user.receivesFrom(prefix, { mayReconnect: Boolean(homeReturned) && prefix === "chat" });
        if (receives === undefined) return NO_PROMISE;
        assert.equal(receives, isJoin, `the client ${isJoin ? "missed" : "got"} a later event`);
        assert.equal(sockets, homeReturned ? 0 : 1, "the client is not counted");
      },
    })),
  );
}

const offlineJoinRow = clientRow({ ...CHANGE, name: "a live room while the client is offline" }, ["trades"], async (user) => {
  await takeOffline(user.home, user.socket);
  const verify = async () => {
    if (!(await user.recoversUntil("the client is back", () => user.socket.connected))) return;
    assert.ok(await user.receivesFrom("live"), "the client has recovered without the room");
  };
  return { params: [`live:${user.id}`], body: { users: [user.id] }, verify };
});

/** The adapter has no link during most faults of its node, and must catch up afterwards. */
function adapterRow(isJoin) {
  const prepare = async (user, { adapter, called }) => {
    const { socket, client } = await connectToServer(called.defer, adapter);
    user.closeWith(client);
    if (!isJoin) socket.join(user.id);
    const verifyDelivery = async () => {
      if (called.child.exitCode !== null) return NO_PROMISE;
      await waitUntil(`the adapter's client has ${isJoin ? "joined" : "left"}`, () => socket.rooms.has(user.id) === isJoin);
      assert.ok(socket.connected, "the adapter's client was disconnected");
    };
    return { params: [user.id], body: { sockets: [socket.id], application: ADAPTER_APPLICATION }, verifyDelivery };
  };
  return { ...CHANGE, name: "of an adapter's client", prepare };
}

function disconnectRow(paramOf, fields) {
  return clientRow({ ...CHANGE, ...fields }, [], (user) => ({ params: [paramOf(user)], verify: () => user.assertDisconnected() }));
}

function tokenLogoutRow(name) {
  const prepare = async (user) => {
    user.createToken("phone");
    await user.connect();
    return { params: [user.id, "phone"], verify: () => user.assertLoggedOut() };
  };
  return { ...LOGOUT, name, prepare };
}

/**
 * The routes that read or change sockets, rooms or sessions. `status` is that of a complete response.
 * `repeats` is the number of calls in each wave. `listsDeadNodes` marks a route that does so even with a quorum.
 * `reachesAbsentNode` marks a change that the client's node must apply when it returns. `statusWhileAbsent` then
 * replaces `status`.
 */
export const CLIENT_ROWS = {
  emit: [...emitRows(202), ackRow],
  emitBatch: emitRows(202, { wrap: (emit) => [emit], unwrap: ({ results }) => results[0] }),
  // A stream of one line looks like a single emit.
  emitStream: emitRows(200),
  quote: [tradingRow("watchlist:quote", { channel: "watchlist" })],
  userQuote: [tradingRow("watchlist:quote", { isRecoverable: true })],
  portfolio: [tradingRow("portfolio:updated", { channel: "portfolio", isRecoverable: true })],
  tradeExecuted: [tradingRow("trade:executed", { channel: "trades", isRecoverable: true })],
  tradeFailed: [tradingRow("trade:failed", { channel: "trades", isRecoverable: true })],
  notice: [tradingRow("account:notice", { channel: "trades", isRecoverable: true })],

  createSession: [
    {
      name: "for a new user",
      status: 201,
      needsNoQuorum: true,
      prepare: (user) => ({
        body: { userId: user.id },
        async verify({ sessionID }) {
          user.auth = { userId: user.id, sessionID };
          assert.equal(await user.logIn(), "connected", "the client cannot log in");
        },
      }),
    },
    {
      name: "with fewer claims",
      status: 201,
      async prepare(user) {
        await user.createSession({ teams: [user.id] });
        await user.connect("team");
        const verify = async () => assert.ok(!(await user.receivesFrom("team")), "the client got a later event of the forbidden room");
        return { body: { ...user.auth, claims: { teams: [] } }, verify };
      },
    },
    clientRow({ name: "with another user's id", status: 409 }, [], (user) => ({
      body: { ...user.auth, userId: `not-${user.id}` },
      verify: async () => assert.equal(await user.logIn(), "connected", "the owner cannot log in any more"),
    })),
  ],
  session: [
    clientRow({ name: "that exists", status: 200 }, [], (user) => ({
      params: [user.auth.sessionID],
      verify: ({ userId }) => assert.equal(userId, user.id),
    })),
    clientRow({ name: "that has ended", status: 404 }, [], (user) => ({
      params: [user.auth.sessionID],
      meanwhile: () => user.api("DELETE", `/sessions/${user.auth.sessionID}`),
      verify: () => user.assertLoggedOut(),
    })),
  ],
  deleteSession: [clientRow({ status: 204 }, [], (user) => ({ params: [user.auth.sessionID], verify: () => user.assertLoggedOut() }))],
  deleteSessions: [
    clientRow({ ...LOGOUT, name: "with a session" }, [], (user) => ({ params: [user.id], verify: () => user.assertLoggedOut() })),
    tokenLogoutRow("with a token"),
  ],
  logOutDevice: [tokenLogoutRow()],

  rooms: [
    clientRow(READ, ["live"], (user) => ({
      query: { contains: `live:${user.id}` },
      verify: ({ rooms }) => assert.deepEqual(rooms, [{ room: `live:${user.id}`, sockets: 1 }], "the client's room is not listed"),
    })),
  ],
  room: [clientRow(READ, ["live"], (user) => ({ params: [`live:${user.id}`], verify: (body) => assertListsSocket(user, body) }))],
  presence: [
    clientRow(READ, ["live"], (user) => ({
      params: [`live:${user.id}`],
      verify: ({ count, users }) => assertListsSocket(user, { count, sockets: users.flatMap(({ connections }) => connections) }),
    })),
  ],
  sockets: [
    clientRow(READ, [], (user) => ({
      query: { after: user.socketId.slice(0, -1), limit: 10 },
      verify: ({ sockets }) => assert.ok(idsOf(sockets).includes(user.socketId), "the connected client is not listed"),
    })),
  ],
  socket: [clientRow({ status: 200 }, [], (user) => ({ params: [user.socketId], verify: ({ userId }) => assert.equal(userId, user.id) }))],
  user: [clientRow(READ, [], (user) => ({ params: [user.id], verify: (body) => assertListsSocket(user, body) }))],

  history: [
    clientRow({ status: 200, repeats: ROOMS_FOR_ALL_OWNERS }, ["chat"], async (user) => {
      const { offset } = await user.emit("chat", "first");
      return {
        params: [`chat:${user.id}`],
        query: { after: offset },
        meanwhile: () => user.emit("chat", "second"),
        async verify({ events, complete }) {
          if (!complete) return NO_PROMISE;
          await user.waitFor("the second event arrives", () => user.notes.includes("second"));
          assert.deepEqual(events.map(({ args }) => args[0]), ["second"], "the page lacks an event that the client got");
        },
      };
    }),
  ],
  deleteHistory: [
    clientRow({ status: 200, listsDeadNodes: true }, [], async (user) => {
      await user.emit("chat", "deleted");
      const readEarlierEvents = async () => (await user.logIn()) === "connected" && user.subscribe("chat", { all: true });
      const verify = async () => {
        await waitUntil("the client has asked for earlier events", readEarlierEvents);
        assert.deepEqual(user.notes, [], "a new subscriber got the deleted event");
      };
      return { params: [`chat:${user.id}`], verify };
    }),
  ],

  join: [...membershipRows(true), offlineJoinRow, adapterRow(true)],
  leave: [...membershipRows(false), adapterRow(false)],
  disconnectSocket: [disconnectRow((user) => user.socketId, { statusWhileAbsent: 404 })],
  disconnectUser: [disconnectRow((user) => user.id)],
};

const HEALTH = { statuses: [200, 503], field: "status" };

/** The operators' routes, which must answer in every state with one of `statuses`, and with `field` in the body. */
export const OPERATOR_ROWS = {
  health: HEALTH,
  healthReady: HEALTH,
  healthLive: { ...HEALTH, statuses: [200] },
  healthDetailed: HEALTH,
  metrics: { statuses: [200] },
  description: { statuses: [200], field: "openapi" },
  overview: { statuses: [200], field: "node" },
  executors: { statuses: [200], field: "executors" },
  report: { statuses: [204], params: ["trader"], body: {} },
  cluster: { statuses: [200], field: "peers" },
  slots: { statuses: [200], field: "slots" },
  adminSession: { statuses: [204] },
};

/** The other routes that promise nothing about another node's clients, with the reason why they are not called. */
export const UNCALLED_ROWS = {
  occupiedRooms: "its list is only true together with a hook's reports, which tests/models/presence checks through faults",
  flatten: "an operator's route that commands a trader of this node",
  forget: "an operator's route that would change the state under test",
  backup: "an operator's route that copies the whole store",
  link: "opens a linked server's WebSocket, whose commands are not HTTP calls",
  adminLogin: "an operator's route that hashes a password",
  adminLogout: "an operator's route that needs an admin's login",
  renewAdminSession: "an operator's route that needs an admin's login",
  tail: "an operator's route that needs an admin's login",
};
