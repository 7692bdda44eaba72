// Says of each address that is given, one in an argument, what comes of it: the node has an event, or why not.
//   node emitter/address.mjs ADDRESS...     the key comes from TIDINGS_API_KEY, a file of authorities from AUTHORITY
import { installed } from "../link/installed.mjs";

const { Emitter } = await installed("emitter");
for (const url of process.argv.slice(2)) {
  process.env.TIDINGS_URL = url;
  try {
    const tidings = new Emitter({ patience: 300, ca: process.env.AUTHORITY });
    let trouble = "reached";
    tidings.on("trouble", (error) => (trouble = error.message)).on("dropped", () => undefined);
    tidings.emit("hello");
    await tidings.flush();
    console.log(trouble);
  } catch (error) {
    console.log(error.message);
  }
}
