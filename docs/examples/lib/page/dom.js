// DOM helpers, and the status and error lines that every page has.
addEventListener("click", () => $("[role=alert]").replaceChildren());
addEventListener("unhandledrejection", (event) => {
  event.preventDefault();
  showError(event.reason);
});

/** @param {string} selector @returns {HTMLElement} */
export function $(selector) {
  return document.querySelector(selector);
}

/** @param {string} tag @param {...(Node | string)} children @returns {HTMLElement} */
export function element(tag, ...children) {
  const created = document.createElement(tag);
  created.append(...children);
  return created;
}

/** @param {number} epochMs @returns {HTMLElement} */
export function timestamp(epochMs) {
  return element("time", new Date(epochMs).toLocaleTimeString());
}

/** @param {{ message: string }} error */
export function showError({ message }) {
  $("[role=alert]").textContent = message;
}

/** @param {string} status */
export function showStatus(status) {
  Object.assign($("[role=status]"), { textContent: status, className: status });
}
