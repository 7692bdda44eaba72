// Appends pieces as they arrive. The page neither sorts them nor removes duplicates.
import { $, client, post, showError, user } from "../../lib/page/common.js";

const id = new URLSearchParams(location.search).get("id");

if (id) {
  client.subscribe("answer", { id }, {
    all: true,
    onEvent(name, text) {
      if (name === "piece") $("#answer").append(text);
      const count = $("#answer").childNodes.length;
      $("#progress").textContent = `${count} pieces${name === "done" ? ", done" : "…"}`;
    },
    onReset: () => $("#answer").replaceChildren(),
    onSubscribed({ complete }) {
      // An empty message clears the error of an earlier attempt, as during a failover.
      showError({ message: complete ? "" : "The start of this answer is no longer available." });
    },
  });
}

$("#ask").onclick = async () => {
  location.search = String(new URLSearchParams({ user, id: await post("/answers") }));
};
$("#kill").onclick = () => post("/kill");
