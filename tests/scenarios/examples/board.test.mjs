// docs/examples/board and docs/server-rendered.md, in Chromium behind Caddy: the page ends equal to the database.
// ONLY selects checks by a part of their name, and SCREENSHOTS is a directory for a picture.
// needs: cores=1, nodes=2
import assert from "node:assert/strict";
import { once } from "node:events";
import { existsSync, readFileSync } from "node:fs";
import { createServer } from "node:net";
import { join, resolve } from "node:path";
import { chromium } from "playwright-core";
import { keyOf } from "../../browser/chromium.mjs";
import { check, runChecks, sleep, until } from "../../clients/lib/check.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { findTool } from "../../clients/lib/tools.mjs";
import { BOARD, fromRoot, Site, start, untilPrinted } from "./board-site.mjs";
import { TIMEOUT_MS, waitForTexts } from "./support.mjs";

const OUTAGE_MS = 10_000;
const RUN = join(BOARD, "../run");
const TIDINGS_BINARY = resolve(process.env.TIDINGS_BINARY);
const example = (name) => docExample("server-rendered.md", name);

const site = await new Site().start();
const browser = await chromium.launch({
  executablePath: findTool("bin/chromium"),
  args: ["--disable-gpu", "--disable-quic", `--ignore-certificate-errors-spki-list=${keyOf(site.certificate)}`],
});

/** Returns a browser context that has logged in with Django's form. */
async function logIn(name, baseURL = site.url) {
  const context = await browser.newContext({ baseURL, ignoreHTTPSErrors: true });
  context.setDefaultTimeout(TIMEOUT_MS);
  // Records what each stream receives, whatever the page does with it.
  await context.addInitScript(() => {
    window.received = [];
    // htmx 4 reads its streams with `fetch`.
    addEventListener("htmx:sse:before:message", ({ detail: { message } }) => {
      window.received.push({ type: message.event || "message", data: message.data });
    });
    addEventListener("htmx:sse:error", ({ detail }) => detail.status && window.received.push({ type: "closed" }));
    window.EventSource = class extends EventSource {
      constructor(...args) {
        super(...args);
        for (const type of ["changed", "message", "tidings:reload"]) {
          this.addEventListener(type, ({ data }) => window.received.push({ type, data }));
        }
        this.addEventListener("error", () => this.readyState === this.CLOSED && window.received.push({ type: "closed" }));
      }
    };
  });
  const page = await context.newPage();
  await page.goto("/");
  await page.fill("[name=username]", name);
  await page.fill("[name=password]", "tidings");
  await page.click("button");
  await waitForTexts(page, "h1", "Projects");
  await page.close();
  return context;
}

const ann = await logIn("ann");
const bob = await logIn("bob");

async function post(path, form = {}) {
  const { value } = (await ann.cookies()).find(({ name }) => name === "csrftoken");
  return ann.request.post(path, { form, headers: { origin: site.url, "x-csrftoken": value }, maxRedirects: 0 });
}

const bobsId = () => site.sql("SELECT id FROM auth_user WHERE username = 'bob'")[0];
const received = (page, type) => page.evaluate((type) => window.received.filter((it) => it.type === type), type);
const untilReceived = (page, type, count = 1) =>
  until(`${count} of ${type} arrive`, async () => (await received(page, type)).length >= count, TIMEOUT_MS);

/** Waits until the stream is open, and its reload has ended. */
async function untilLive(page) {
  await untilReceived(page, "tidings:reload");
  await page.waitForSelector("#live:not(.htmx-request) #status:empty", { state: "attached" });
}

/** Reads the next response for `url` at once, but gives it to the page only at `release()`. */
async function holdResponse(page, url) {
  const held = { isRead: false };
  const released = new Promise((release) => (held.release = release));
  await page.route(url, async (route) => {
    if (held.isRead) return route.fallback();
    const response = await route.fetch();
    held.isRead = true;
    await released;
    await route.fulfill({ response });
  });
  held.untilRead = () => until(`${url} is read`, () => held.isRead, TIMEOUT_MS);
  return held;
}

/** A new project of ann and bob. */
class Project {
  static async create(defer) {
    await site.startStopped();
    const path = (await post("/projects/", { name: "Gemini" })).headers().location;
    await post(`${path}members/add/`, { username: "bob" });
    const id = path.match(/\d+/)[0];
    return Object.assign(new Project(), { defer, path, id, room: `project:${id}`, list: `**${path}tasks/` });
  }

  async newPage(context = bob) {
    const page = await context.newPage();
    page.errors = [];
    page.on("pageerror", (error) => page.errors.push(error));
    this.defer(() => page.close().catch(() => {}));
    return page;
  }

  async open(context) {
    const page = await this.newPage(context);
    await page.goto(this.path);
    await untilLive(page);
    return page;
  }

  async add(title) {
    assert.equal((await post(`${this.path}tasks/add/`, { title })).status(), 204);
  }

  removeBob() {
    return post(`${this.path}members/${bobsId()}/remove/`);
  }

  /** Returns the SQL for an outbox row. `html` is an SQL expression. */
  row(event, html = "''") {
    return `INSERT INTO board_outbox (key, room, event, html, removed_user) SELECT gen_random_uuid(), '${this.room}', '${event}', ${html}, ''`;
  }

  /** Returns the SQL for a new task and its event, which has `{}` in place of the task's element. */
  insert(title, event = "message", template = "{}") {
    const element = `'<li id="task-' || currval('board_task_id_seq') || '"><span>${title}</span></li>'`;
    return `INSERT INTO board_task (project_id, title) VALUES (${this.id}, '${title}'); ${this.row(event, `replace('${template}', '{}', ${element})`)}`;
  }

  async storedEvents() {
    return (await site.node.api("GET", `/rooms/${this.room}/history`)).events;
  }

  /** Checks that the database has these titles, and that the page comes to show them. */
  async expect(page, ...titles) {
    assert.deepEqual(site.sql(`SELECT title FROM board_task WHERE project_id = ${this.id} ORDER BY id`), titles);
    await site.untilOutboxIsEmpty();
    await waitForTexts(page, "#tasks span", ...titles);
    assert.deepEqual(page.errors, []);
  }
}

check("the guide quotes the example", () => {
  const flatten = (text) => text.replaceAll(/^ +/gm, "");
  const quotes = [...readFileSync(fromRoot("docs/server-rendered.md"), "utf8").matchAll(/ from=(\S+)\n([^]*?)```/g)];
  assert.ok(quotes.length > 0);
  for (const [, file, code] of quotes) assert.ok(flatten(readFileSync(join(BOARD, file), "utf8")).includes(flatten(code)), code);
});

check("the example's own test passes", async () => {
  const child = start(RUN, ["board", "test"], { TIDINGS_BINARY });
  assert.deepEqual(await child.ended, [0, null], child.output);
  assert.match(child.output, /Ran 1 test/);
});

check("one command starts the example without a proxy, and Ctrl+C leaves nothing", async (defer) => {
  const probe = createServer().listen(0, "127.0.0.1");
  await once(probe, "listening");
  const PORT = String(probe.address().port);
  await once(probe.close(), "close");
  const child = start(RUN, ["board"], { TIDINGS_BINARY, PORT });
  defer(() => child.kill());
  const [, url] = await untilPrinted(child, /Open (\S+)/);
  const titles = [];
  for (const host of ["127.0.0.1", "localhost"]) {
    const context = await logIn("ann", url.replace("127.0.0.1", host));
    const page = await context.newPage();
    await page.goto("/");
    await page.click("text=Apollo");
    await untilLive(page);
    titles.push(`Launch at ${host}`);
    await page.fill("[name=title]", titles.at(-1));
    await page.click("text=Add");
    await untilReceived(page, "message");
    await waitForTexts(page, "#tasks span", ...titles);
    if (process.env.SCREENSHOTS) await page.screenshot({ path: join(process.env.SCREENSHOTS, "board.png") });
    await context.close();
  }
  const children = readFileSync(`/proc/${child.pid}/task/${child.pid}/children`, "utf8").trim().split(" ");
  assert.equal(children.length, 4);
  child.kill("SIGINT");
  await child.ended;
  assert.deepEqual(children.filter((pid) => existsSync(`/proc/${pid}`)), []);
});

check("the application keeps /events, /auth/ and /health", async () => {
  for (const path of ["/events", "/auth/login", "/health"]) assert.match(await (await ann.request.get(path)).text(), /See your projects/);
});

check("a new project is live at once, and a title with HTML stays text", async (defer) => {
  const project = await Project.create(defer);
  const [writer, reader] = [await project.open(ann), await project.open(bob)];
  const title = `</span><img src=x onerror="window.ran = true"><b>&amp;</b>`;
  await writer.fill("[name=title]", title);
  await writer.click("text=Add");
  await untilReceived(reader, "message");
  for (const page of [writer, reader]) await project.expect(page, title);
  await writer.reload();
  await untilLive(writer);
  for (const page of [writer, reader]) {
    await project.expect(page, title);
    assert.equal(await page.locator("#tasks img, #tasks b").count(), 0);
  }
  // This button came with the event.
  await reader.click("text=Delete");
  await untilReceived(writer, "changed");
  for (const page of [writer, reader]) await project.expect(page);
});

check("titles that are typed before the response arrives are saved whole", async (defer) => {
  const project = await Project.create(defer);
  const page = await project.open();
  const added = await holdResponse(page, `${project.list}add/`);
  await page.getByLabel("New task").pressSequentially("one\ntwo\nthree\nfo");
  await added.untilRead();
  added.release();
  await waitForTexts(page, "#tasks span", "one", "two", "three");
  await page.keyboard.type("ur\n");
  await untilReceived(page, "message", 4);
  await project.expect(page, "one", "two", "three", "four");

  // The list changes between the two clicks of a double click.
  await page.click("text=Delete");
  await waitForTexts(page, "#tasks span", "two", "three", "four");
  for (const action of ["down", "up"]) await page.mouse[action]({ clickCount: 2 });
  await page.getByLabel("New task").pressSequentially("five\n");
  await untilReceived(page, "message", 5);
  await project.expect(page, "two", "three", "four", "five");
});

check("invalid input is refused on its page, whose fields have visible labels", async (defer) => {
  const project = await Project.create(defer);
  const page = await project.open();
  for (const [path, label, value, heading, error] of [
    [project.path, "User", "nobody", "Gemini", "Nobody has this name."],
    ["/", "New project", " ", "Projects", "A name has 1 to 100 characters."],
  ]) {
    await page.goto(path);
    await page.locator("label", { hasText: label }).click();
    await page.keyboard.type(`${value}\n`);
    await page.waitForSelector(`text=${error}`);
    await waitForTexts(page, "h1", heading);
    await page.goto(page.url());
    await waitForTexts(page, "h1", heading);
  }
});

check("slow scripts, a stream that fails at first, and one that a backend ends", async (defer) => {
  const project = await Project.create(defer);
  const page = await project.newPage();
  const failures = [(route) => route.abort(), (route) => route.fulfill({ status: 502, contentType: "text/html", body: "<li><span>502" })];
  await page.route("**/tidings/events?*", (route) => failures.shift()(route), { times: 2 });
  await page.route(project.list, (route) => route.abort(), { times: 2 });
  await page.route(/hx-sse|live\.js/, (route) => sleep(500).then(() => route.continue()));
  await page.addInitScript(() => addEventListener("htmx:after:swap", () => (window.hasShownError ||= document.body.innerText.includes("502"))));
  await page.goto(project.path);
  await untilLive(page);
  await project.add("one");
  await project.expect(page, "one");
  assert.equal(await page.evaluate(() => window.hasShownError), false);

  const loaded = page.waitForEvent("load");
  await site.node.api("POST", `/users/${bobsId()}/disconnect`, {});
  await loaded;
  await untilLive(page);
});

check("a write during the page load", async (defer) => {
  const project = await Project.create(defer);
  const page = await project.newPage();
  const document = await holdResponse(page, `**${project.path}`);
  const loaded = page.goto(project.path);
  await document.untilRead();
  await project.add("after the render");
  await site.untilOutboxIsEmpty();
  document.release();
  await loaded;
  await project.expect(page, "after the render");
});

check("a write during a reload of the list", async (defer) => {
  const project = await Project.create(defer);
  const page = await project.newPage();
  const list = await holdResponse(page, project.list);
  await page.goto(project.path);
  await list.untilRead();
  await project.add("newer than the response");
  await untilReceived(page, "message");
  list.release();
  await untilLive(page);
  await project.expect(page, "newer than the response");
});

check("a rolled-back transaction", async (defer) => {
  const project = await Project.create(defer);
  const page = await project.open();
  await project.add("once");
  const lastRow = () => Number(site.sql("SELECT last_value FROM board_outbox_id_seq"));
  const before = lastRow();
  await page.fill("[name=title]", "once");
  await page.click("text=Add");
  await waitForTexts(page, "#error", "“once”: The project already has this task.");
  assert.equal(lastRow(), before + 1, "the transaction had written its event");
  await project.add("next");
  await project.expect(page, "once", "next");
  assert.equal((await received(page, "message")).length, 2);
});

check("a web process killed before and after its commit, and a reload that fails", async (defer) => {
  const project = await Project.create(defer);
  await project.add("deleted");
  await site.untilOutboxIsEmpty();
  const page = await project.open();
  await site.kill("relay");
  await project.add("committed");
  await post(`${project.path}tasks/${(await page.getAttribute("#tasks li", "id")).slice("task-".length)}/delete/`);
  const unlock = await site.begin(defer, "LOCK board_outbox IN SHARE MODE");
  await page.fill("[name=title]", "not committed");
  await page.click("text=Add");
  await site.untilBlocked("INSERT");
  await site.kill("web");
  await unlock();
  await waitForTexts(page, "#error", "“not committed”: The change may not have been saved.");
  site.startRelay();
  await waitForTexts(page, "#status", "Connecting…");
  await waitForTexts(page, "#tasks span", "deleted", "committed");
  await site.startWeb();
  await project.expect(page, "committed");
  await untilLive(page);
});

check("a relay killed between sending and deleting, and a page that is ahead of it", async (defer) => {
  const project = await Project.create(defer);
  const early = await project.open();
  await site.kill("relay");
  for (const title of ["one", "two"]) await project.add(title);
  const late = await project.open();
  const unlock = await site.begin(defer, "LOCK board_outbox IN SHARE MODE");
  site.startRelay();
  const backend = await site.untilBlocked("DELETE");
  await site.kill("relay");
  site.sql(`SELECT pg_terminate_backend(${backend}, ${TIMEOUT_MS})`);
  await unlock();
  assert.equal(site.sql("SELECT id FROM board_outbox").length, 2);
  site.startRelay();
  await site.untilOutboxIsEmpty();
  const events = await project.storedEvents();
  assert.equal(events.length, 2, "the node knew the repeated id");
  // After 120 s, a repeat is like a row with a new id.
  site.sql(`${project.row("message", `$$${events[1].args[0]}$$`)}; NOTIFY outbox`);
  for (const page of [early, late]) {
    await untilReceived(page, "message", 3);
    await project.expect(page, "one", "two");
  }
});

check("outbox ids that commit out of order, and a row that the node refuses", async (defer) => {
  const [slow, fast] = [await Project.create(defer), await Project.create(defer)];
  const [slowPage, fastPage] = [await slow.open(), await fast.open()];
  const commit = await site.begin(defer, `${slow.insert("lower id")}; NOTIFY outbox`);
  await fast.add("higher id");
  await fast.expect(fastPage, "higher id");
  await commit();
  await slow.expect(slowPage, "lower id");
  site.sql(`${fast.insert("refused", "disconnect")}; NOTIFY outbox`);
  await fast.expect(fastPage, "higher id", "refused");
  await untilPrinted(site.processes.relay, /outbox row \d+ was refused/);
});

check("a second relay waits, and takes over", async (defer) => {
  const project = await Project.create(defer);
  const page = await project.open();
  await project.add("by the first");
  await project.expect(page, "by the first");
  const first = site.processes.relay;
  delete site.processes.relay;
  site.startRelay();
  await site.untilBlocked("SELECT pg_advisory_lock");
  first.kill("SIGKILL");
  await project.add("by the second");
  await project.expect(page, "by the first", "by the second");
});

check("a stream that resumes gets the missed events", async (defer) => {
  const project = await Project.create(defer);
  const page = await project.open();
  await site.kill("caddy");
  await waitForTexts(page, "#status", "Connecting…");
  site.sql(`${project.insert("missed")}; NOTIFY outbox`);
  await site.untilOutboxIsEmpty();
  await site.startCaddy();
  await untilReceived(page, "message");
  await untilLive(page);
  await project.expect(page, "missed");
});

check("a removed member gets nothing more", async (defer) => {
  const project = await Project.create(defer);
  const [stays, removed] = [await project.open(ann), await project.open(bob)];
  // A stream that stays open, whatever the page's script does.
  const listener = await project.newPage();
  await listener.goto("/");
  const stream = await removed.getAttribute("#tasks", "hx-sse:connect");
  const listen = () => listener.evaluate((url) => void new EventSource(url), stream);
  await listen();
  await untilReceived(listener, "tidings:reload");
  // The relay sends all three in one go.
  await site.kill("relay");
  await project.add("before");
  await project.removeBob();
  await project.add("after");
  site.startRelay();
  await project.expect(stays, "before", "after");
  await removed.waitForSelector("text=See your projects");
  await site.node.api("POST", "/emit", { broadcast: true, event: "changed" });
  await untilReceived(listener, "changed");
  assert.deepEqual((await received(listener, "message")).map(({ data }) => data.match(/<span>(\w+)/)[1]), ["before"]);
  await listen();
  await untilReceived(listener, "closed");
  assert.equal((await received(listener, "tidings:reload")).length, 1);
});

check("htmx 2 inserts events with and without a name, and reloads", async (defer) => {
  const project = await Project.create(defer);
  const page = await project.newPage();
  const scripts = ["htmx.org-2/dist/htmx.js", "htmx-ext-sse/sse.js"].map((file) => readFileSync(fromRoot(`tests/node_modules/${file}`), "utf8"));
  await page.route("**/htmx-2.js", (route) => route.fulfill({ contentType: "text/javascript", body: scripts.join(";\n") }));
  const body = `<!doctype html><script src="/htmx-2.js"></script>
    <div hx-ext="sse" sse-connect="/tidings/events?format=raw&subscribe=project&project.id=${project.id}"
         hx-get="tasks/" hx-trigger="sse:tidings:reload" hx-target="#tasks" hx-disinherit="*">
      <ul id="tasks" sse-swap="message, added" hx-swap="beforeend"></ul></div>`;
  await page.route(`**${project.path}`, (route) => route.fulfill({ contentType: "text/html", body }));
  await project.add("loaded");
  await site.untilOutboxIsEmpty();
  await page.goto(project.path);
  await project.expect(page, "loaded");
  await project.add("unnamed");
  site.sql(`${project.insert("named", "added")}; NOTIFY outbox`);
  await project.expect(page, "loaded", "unnamed", "named");
});

/** Opens a page with real Turbo and `body`. The list's route wraps the example's own list. */
async function openTurbo(project, body, context = ann, beforeReload = () => {}) {
  const page = await project.newPage(context);
  await page.route("**/turbo.js", (route) => route.fulfill({ path: fromRoot("tests/node_modules/@hotwired/turbo/dist/turbo.es2017-umd.js") }));
  await page.route(`**${project.path}tasks.turbo_stream`, async (route) => {
    const response = await context.request.get(`${project.path}tasks/`);
    const body = `<turbo-stream action="update" target="tasks"><template>${await response.text()}</template></turbo-stream>`;
    await beforeReload();
    await route.fulfill({ status: response.status(), contentType: "text/vnd.turbo-stream.html", body });
  });
  const html = `<!doctype html><script src="/turbo.js"></script><script type="module">${example("turbo-element")}</script>
    <body><ul id="tasks"></ul>${body.replaceAll(/(?<=project\.id=|projects\/)1/g, project.id)}`;
  // Only once, so that a reload of the page reaches the application.
  await page.route(`**${project.path}`, (route) => route.fulfill({ contentType: "text/html", body: html }), { times: 1 });
  await page.goto(project.path);
  await untilReceived(page, "tidings:reload");
  return page;
}

function addForTurbo(project, title) {
  site.sql(`${project.insert(title, "message", example("turbo-event").replace(/<li.*li>/, "\n{}\n"))}; NOTIFY outbox`);
}

check("Turbo applies a raw stream, also during a reload", async (defer) => {
  const project = await Project.create(defer);
  const stock = await openTurbo(project, example("turbo-page").replaceAll("live-stream", "turbo-stream-source"));
  addForTurbo(project, "one");
  await project.expect(stock, "one");
  let release;
  const page = await openTurbo(project, example("turbo-page"), bob, () => new Promise((resolve) => (release = resolve)));
  await until("the list is read", () => release, TIMEOUT_MS);
  addForTurbo(project, "two");
  await untilReceived(page, "message");
  release();
  await project.expect(page, "one", "two");
  await project.removeBob();
  await page.waitForSelector("text=Page not found");
});

check("a node that was down for 10 s, with htmx and Turbo", async (defer) => {
  const [project, turboProject] = [await Project.create(defer), await Project.create(defer)];
  const [page, removed] = [await project.open(ann), await project.open(bob)];
  const turbo = await openTurbo(turboProject, example("turbo-page"));
  await project.add("before");
  await project.expect(page, "before");
  await site.node.stop("SIGKILL");
  const outage = sleep(OUTAGE_MS);
  await project.removeBob();
  // Caddy's 502 makes `EventSource` give up the stream and its id.
  for (const it of [page, turbo]) await untilReceived(it, "closed");
  await waitForTexts(page, "#status", "Connecting…");
  await removed.waitForSelector("text=Page not found");
  await outage;
  // The pages get no further than their next attempt, so these writes are not live for them.
  const attempts = [];
  for (const it of [page, turbo]) await it.route("**/tidings/events?*", (route) => attempts.push(route), { times: 1 });
  await until("both pages try again", () => attempts.length === 2, TIMEOUT_MS);
  await project.add("during");
  addForTurbo(turboProject, "during");
  await site.startStopped();
  await site.untilOutboxIsEmpty();
  for (const route of attempts) await route.continue();
  await project.expect(page, "before", "during");
  await turboProject.expect(turbo, "during");
  await untilLive(page);
  await project.add("after");
  addForTurbo(turboProject, "after");
  await project.expect(page, "before", "during", "after");
  await turboProject.expect(turbo, "during", "after");
});

await runChecks({ isSerial: true, deadlineMs: 2 * TIMEOUT_MS });
