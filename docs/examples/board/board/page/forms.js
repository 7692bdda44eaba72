// Clears the form after a change, or says why the change failed.
document.body.addEventListener("htmx:afterRequest", ({ target, detail: { successful, xhr, requestConfig } }) => {
  if (requestConfig.verb !== "post") return;
  const reason = [400, 409].includes(xhr.status) ? xhr.responseText : "The change may not have been saved.";
  document.querySelector("#error").textContent = successful ? "" : reason;
  if (successful) target.reset?.();
});
