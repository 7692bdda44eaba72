// Uses the library with nothing but web APIs, so that runtimes.test.mjs can run it anywhere.
module.exports = async function ({ Api, ApiError, verifyHook }, { urls, lossyUrl, flakyUrl, balancerUrl, poolSize, key, room, hook }) {
  const api = new Api({ url: urls, key });
  const describe = (error) => [error instanceof ApiError, error.code, error.maybeApplied];
  const lossy = new Api({ url: lossyUrl, key });
  const flaky = new Api({ url: flakyUrl, key });
  await lossy.presence(room);
  const balanced = new Api({ url: balancerUrl, key });
  await Promise.all(Array.from({ length: poolSize }, () => balanced.presence(room)));
  const stream = await api.startStream(`${room}-stream`, new Response("é").body.pipeThrough(new TextDecoderStream()));
  return {
    streamed: [await stream.ended, (await api.history(`${room}-stream`)).events[1].args],
    joined: await balanced.join(room, { users: ["ann"] }).catch(describe),
    kept: (await api.emit({ room, event: "note", data: "é" })).kept,
    stored: (await api.history(room, { limit: 5 })).events.map(({ args }) => args[0]),
    rejected: await api.emit({ room: "", event: "note" }).catch(describe),
    lost: await lossy.emit({ room, event: "note", ack: { timeoutMs: 1 } }).catch(describe),
    loggedOut: await flaky.deleteSession((await flaky.createSession({ userId: "ann" })).sessionID),
    events: await verifyHook({ ...hook, body: await new Response(hook.body).arrayBuffer() }),
  };
};
