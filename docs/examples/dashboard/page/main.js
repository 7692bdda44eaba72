// Shows the newest value of each figure, and a chart of the last samples.
import { $, client, element, post } from "../../lib/page/common.js";

const CHART_SAMPLES = 40;

client.subscribe("figures", { names: ["visitors", "orders", "revenue"] }, {
  onEvent(_, { name, value }) {
    $(`#${name}`).textContent = value.toLocaleString("en");
  },
});

client.subscribe("load", {}, {
  last: CHART_SAMPLES,
  onEvent(_, { percent }) {
    const chart = $("#load");
    chart.appendChild(element("div")).style.height = `${percent}%`;
    if (chart.children.length > CHART_SAMPLES) chart.firstChild.remove();
  },
  onReset: () => $("#load").replaceChildren(),
});

$("#sale").onclick = () => post("/sale");
