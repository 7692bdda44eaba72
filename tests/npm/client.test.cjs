// Loads the packed @tidings/client in Jest with its default settings. tests/npm/check runs this file.
const { expect, test } = require("@jest/globals");
const { connect } = require("@tidings/client");
const { useStatus } = require("@tidings/client/react");
const { createElement } = require("react");
const { renderToString } = require("react-dom/server");

test("a component renders the client's status", () => {
  const client = connect("http://127.0.0.1", { autoConnect: false });
  const Status = () => useStatus(client);
  expect(renderToString(createElement(Status))).toBe("connecting");
  client.close();
});
