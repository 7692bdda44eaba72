// Simulates a shop. It emits every change, and leaves the throttling to the node.
const SAMPLE_INTERVAL_MS = 500;
const ORDERS_PER_SALE = 1000;
const PRICE = 25;

/** @param {import("../lib/main.mjs").Context} context */
export function start({ api, tidings }) {
  /** @param {string} name @param {number} value */
  const publish = (name, value) => tidings.to(`figure:${name}`).emit("figure", { name, value });

  let orders = 0;
  const publishTotals = () => {
    publish("orders", orders);
    publish("revenue", orders * PRICE);
  };
  publishTotals();

  api.post("/sale", (_, response) => {
    for (let count = 0; count < ORDERS_PER_SALE; count++) {
      orders++;
      publishTotals();
    }
    response.sendStatus(202);
  });

  setInterval(() => {
    const percent = 45 + 25 * Math.sin(Date.now() / 3000) + 20 * Math.random();
    tidings.to("load").emit("sample", { percent });
    publish("visitors", Math.round(percent * 12));
  }, SAMPLE_INTERVAL_MS);
}
