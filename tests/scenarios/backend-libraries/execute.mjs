// Runs a test's command with the JavaScript library, in any runtime. backend.py does the same in Python.
const clients = new Map();

function createClient(library, kind, options) {
  if (kind === "Api") return new library.Api(options);
  if (kind === "hooks") return library;
  const reports = { dropped: [], trouble: [] };
  const emitter = new library.Emitter(options)
    .on("dropped", (it) => reports.dropped.push(it))
    .on("trouble", (it) => reports.trouble.push(it.message));
  return {
    emit: ({ room, event, data }) => void emitter.to(room).emit(event, data),
    flush: async () => structuredClone({ isFlushed: await emitter.flush(), ...reports }),
  };
}

const describe = (it) => (it instanceof Error ? { ...it, name: it.name, message: it.message, results: it.results?.map(describe) } : it);

export async function execute(library, { client, kind, options, method, args }) {
  try {
    if (!clients.has(client)) clients.set(client, createClient(library, kind, options));
    return { value: await clients.get(client)[method](...args) };
  } catch (error) {
    return { error: describe(error) };
  }
}
