// Uses the library with nothing but web APIs, so that runtimes.mjs can run it anywhere.
module.exports = async function ({ Api, ApiError, verifyHook }, { urls, lossyUrl, flakyUrl, key, room, hook }) {
  const api = new Api({ url: urls, key });
  const describe = (error) => [error instanceof ApiError, error.code, error.maybeApplied];
  const lossy = new Api({ url: lossyUrl, key });
  const flaky = new Api({ url: flakyUrl, key });
  await lossy.presence(room);
  return {
    kept: (await api.emit({ room, event: "note", data: "é" })).kept,
    stored: (await api.history(room, { limit: 5 })).events.map(({ args }) => args[0]),
    rejected: await api.emit({ room: "", event: "note" }).catch(describe),
    lost: await lossy.emit({ room, event: "note", ack: { timeoutMs: 1 } }).catch(describe),
    loggedOut: await flaky.deleteSession((await flaky.createSession({ userId: "ann" })).sessionID),
    events: await verifyHook({ ...hook, body: await new Response(hook.body).arrayBuffer() }),
  };
};
