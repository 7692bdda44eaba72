// Appends pieces as they arrive. The page neither sorts them nor removes duplicates.
import { $, client, post, showError, user } from "../../lib/page/common.js";

const INCOMPLETE = "A part of this answer is not available.";

const id = new URLSearchParams(location.search).get("id");
let nextNumber = 0;
let hasGap = false;

if (id) {
  client.subscribe("answer", { id }, {
    all: true,
    onEvent(name, ...args) {
      if (args.at(-1) !== nextNumber++) hasGap = true;
      if (hasGap) showError({ message: INCOMPLETE });
      if (name === "piece") $("#answer").append(args[0]);
      const count = $("#answer").childNodes.length;
      $("#progress").textContent = `${count} pieces${name === "done" ? ", done" : "…"}`;
    },
    onReset() {
      [nextNumber, hasGap] = [0, false];
      $("#answer").replaceChildren();
    },
    onSubscribed({ complete }) {
      // A long-running node cannot prove that a new answer is complete, but the numbers can.
      const isWhole = nextNumber > 0 ? !hasGap : complete;
      // An empty message clears the error of an earlier attempt, as during a failover.
      showError({ message: isWhole ? "" : INCOMPLETE });
    },
  });
}

$("#ask").onclick = async () => {
  location.search = String(new URLSearchParams({ user, id: await post("/answers") }));
};
$("#kill").onclick = () => post("/kill");
