// Clients that speak WebTransport, in headless Chromium.
//
//   node tests/browser/webtransport.mjs echo URL CERTIFICATE NODE_PORT
//   node tests/browser/webtransport.mjs drain URL CERTIFICATE NODE_PORT
//   TIDINGS_SESSION={…} node tests/browser/webtransport.mjs trades URL CERTIFICATE NODE_PORT
//
// Chromium reaches the node's UDP port through a relay that can change its own port, as a router does that was started
// anew. `trades` prints `subscribed`, and ends once it has the trades 0 and 1, the second after a recovery. `drain`
// prints `connected` once it has two clients, and expects the node to close them in order.

import assert from 'node:assert/strict';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { keyOf, openBrowser } from './chromium.mjs';

const [task, url, certificate, nodePort] = process.argv.slice(2);
const CLIENT = new URL('../node_modules/socket.io-client/dist/socket.io.js', import.meta.url).pathname;

// Passes datagrams on; `move` goes on from another port.
async function relay() {
  const near = createSocket('udp4').bind(Number(new URL(url).port), '127.0.0.1');
  let far = new Map();
  near.on('message', (data, { port }) => {
    if (!far.has(port)) {
      const socket = createSocket('udp4').on('message', (answer) => near.send(answer, port, '127.0.0.1'));
      far.set(port, socket);
    }
    far.get(port).send(data, Number(nodePort), '127.0.0.1');
  });
  await once(near, 'listening');
  const move = () => {
    const count = far.size;
    far = new Map();
    return count;
  };
  return { move };
}

const { context, closeBrowser } = await openBrowser({ quic: true, known: keyOf(certificate) });
context.setDefaultTimeout(60_000);
const page = await context.newPage();
await page.goto(`${url}/health`);
await page.addScriptTag({ path: CLIENT });

const tasks = {
  async echo() {
    // The page polls first, and changes over.
    const upgraded = (transports) =>
      page.evaluate(async (transports) => {
        const socket = io({ transports, forceNew: true });
        await new Promise((done) => socket.once('connect', done));
        const { engine } = socket.io;
        if (engine.transport.name === 'polling') await new Promise((done) => engine.once('upgrade', done));
        const name = engine.transport.name;
        socket.disconnect();
        return name;
      }, transports);
    // Nothing comes through over UDP yet.
    assert.equal(await upgraded(['polling', 'websocket', 'webtransport']), 'websocket');
    const { move } = await relay();
    assert.equal(await upgraded(['polling', 'webtransport']), 'webtransport');

    // Another comes by it at once.
    const talk = (from, count) =>
      page.evaluate(
        async ([from, count]) => {
          window.direct ??= io({ transports: ['webtransport'], forceNew: true });
          const answers = [];
          for (let n = from; n < from + count; n += 1) answers.push(direct.emitWithAck('echo', n));
          return (await Promise.all(answers)).every((n, at) => n === from + at);
        },
        [from, count],
      );
    assert.ok(await talk(0, 5000));
    assert.ok(move() > 0);
    assert.ok(await talk(5000, 5000));
    const binary = await page.evaluate(async () => {
      const sizes = [1, 125, 126, 65_535, 65_536, 500_000];
      const same = sizes.map(async (size) => {
        const sent = new Uint8Array(size).fill(size % 251);
        const got = new Uint8Array(await direct.emitWithAck('echo', sent));
        return got.length === size && got.every((byte) => byte === size % 251);
      });
      return { same: await Promise.all(same), name: direct.io.engine.transport.name };
    });
    assert.deepEqual(binary, { same: Array(6).fill(true), name: 'webtransport' });

    // A page of another host is refused, and told at once.
    const stranger = await context.newPage();
    await stranger.goto(`${url.replace('127.0.0.1', 'localhost')}/health`);
    await stranger.addScriptTag({ path: CLIENT });
    const refused = await stranger.evaluate(async (url) => {
      const socket = io(url, { transports: ['webtransport'], reconnection: false });
      return new Promise((done) => {
        socket.once('connect', () => done('connected'));
        socket.once('connect_error', ({ message }) => done(message));
      });
    }, url);
    assert.equal(refused, 'webtransport error');
  },

  async drain() {
    await relay();
    await page.evaluate(async () => {
      const event = (emitter, name) => new Promise((done) => emitter.once(name, done));
      const open = (transports) => io({ transports, forceNew: true, reconnection: false });
      const [direct, upgraded] = [open(['webtransport']), open(['polling', 'webtransport'])];
      await Promise.all([event(direct, 'connect'), event(upgraded, 'connect'), event(upgraded.io.engine, 'upgrade')]);
      window.reasons = Promise.all([event(direct, 'disconnect'), event(upgraded, 'disconnect')]);
    });
    console.log('connected');
    assert.deepEqual(await page.evaluate(() => reasons), ['transport close', 'transport close']);
  },

  async trades() {
    await relay();
    const auth = JSON.parse(process.env.TIDINGS_SESSION);
    await page.evaluate(async (auth) => {
      window.seen = [];
      window.socket = io({ transports: ['webtransport'], auth, reconnectionDelayMax: 1000 });
      socket.on('connect', () => seen.push(socket.recovered));
      socket.on('trade:executed', ({ n }) => seen.push(n));
      await new Promise((done) => socket.once('connect', done));
      await socket.emitWithAck('subscribe:trades');
    }, auth);
    console.log('subscribed');
    await page.waitForFunction(() => seen.includes(0));
    console.log('seen');
    // Chromium asks after 15 s of silence whether the node is there, which says that it has lost the connection.
    await page.waitForFunction(() => seen.includes(1));
    assert.deepEqual(await page.evaluate(() => seen), [false, 0, true, 1]);
  },
};

await tasks[task]();
await closeBrowser();
process.exit(0);
