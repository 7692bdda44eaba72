const errorLine = document.querySelector("#error");

// Clears a form as it is sent, because the user may type the next title before the response arrives.
document.addEventListener("htmx:config:request", ({ detail: { ctx } }) => {
  if (ctx.request.method !== "POST") return;
  errorLine.textContent = "";
  ctx.request.form?.reset();
});

// Says why a change failed.
document.addEventListener("htmx:finally:request", ({ detail: { ctx } }) => {
  if (ctx.request.method !== "POST" || ctx.response?.raw.ok) return;
  const reason = [400, 409].includes(ctx.response?.status) ? ctx.text : "The change may not have been saved.";
  const title = ctx.request.body.get("title")?.trim();
  errorLine.textContent = title ? `“${title}”: ${reason}` : reason;
});

// The second click of a double click would delete the next task.
document.addEventListener("click", (event) => {
  if (event.detail > 1) event.stopPropagation();
}, { capture: true });
