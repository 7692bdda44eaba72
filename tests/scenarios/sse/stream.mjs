// One request for an event stream, without reconnects.
import { once } from "node:events";
import { get } from "node:http";
import { createInterface } from "node:readline";
import { until } from "../../clients/lib/check.mjs";

/** Returns the response's `status`, its last `id`, and `waitFor`, which returns an event's first argument. */
export async function requestStream(defer, url, token, id = "") {
  const request = get(url, { agent: false, headers: { authorization: `Bearer ${token}`, "last-event-id": id } });
  defer(() => request.destroy());
  const [response] = await once(request, "response");
  const events = [];
  const waitFor = async (name) => (await until(name, () => events.find(({ event }) => event === name))).args[0];
  const stream = { status: response.statusCode, id, events, waitFor };
  let data;
  createInterface(response).on("error", () => {}).on("line", (line) => {
    if (line.startsWith("data: ")) data = JSON.parse(line.slice("data: ".length));
    if (line.startsWith("id: ")) stream.id = line.slice("id: ".length);
    if (line === "") events.push(data);
  });
  return stream;
}
