// Requests to the backend.
const REQUEST_TIMEOUT_MS = 40_000;
const MAX_RETRY_DELAY_MS = 16_000;

/**
 * Sends a request. The error for an unsuccessful response has its `status`.
 * @param {"GET" | "POST"} method @param {string} path @param {object} [body]
 * @returns {Promise<object | undefined>}
 */
export async function request(method, path, body) {
  const response = await fetch(`/api${path}`, {
    method,
    headers: { "content-type": "application/json" },
    body: JSON.stringify(body),
    signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS),
  });
  if (!response.ok) throw Object.assign(new Error(await response.text()), { status: response.status });
  return response.status === 204 ? undefined : response.json();
}

/**
 * Sends a request that is safe to repeat, until the backend accepts or rejects it.
 * @type {typeof request}
 */
export async function requestWithRetries(method, path, body) {
  for (let delayMs = 1000; ; delayMs = Math.min(delayMs * 2, MAX_RETRY_DELAY_MS)) {
    try {
      return await request(method, path, body);
    } catch (error) {
      if (error.status < 500) throw error;
      console.warn(`${method} ${path} failed, retrying:`, error);
    }
    await new Promise((resolve) => setTimeout(resolve, delayMs * (0.5 + Math.random())));
  }
}
