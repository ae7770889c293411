// @ts-check
// Calls the management API. Behind a load balancer each request may reach another task, of another version.

const POLL_TIMEOUT_MS = 8000;
/** Long, because a request may read every backup's manifest from a slow store. */
const REQUEST_TIMEOUT_MS = 120000;
const ATTEMPTS = 5;
const RETRY_MS = 400;
const FAILED_READ_RETRY_MS = 30000;

class ApiError extends Error {
  /**
   * @param {string} message
   * @param {number} status 0 if there was no response.
   * @param {boolean} retryable Nothing was done, and another task may accept the request.
   */
  constructor(message, status, retryable) {
    super(message);
    this.status = status;
    this.retryable = retryable;
  }
}

/** @type {(error: unknown, status: number) => boolean} */
const hasStatus = (error, status) => error instanceof ApiError && error.status === status;

const UNKNOWN_OUTCOME = 'The request may still take effect: check the changes before you repeat it.';

/**
 * @param {Response} response
 * @param {boolean} changes Whether the request changes something.
 */
async function refusal(response, changes) {
  const { status, headers } = response;
  // A load balancer answers with an HTML page.
  const text = headers.get('content-type')?.includes('html') ? '' : (await response.text()).trim();
  const message = text || `HTTP ${status}`;
  if (changes && (status === 502 || status === 504))
    return new ApiError(`${message}. ${UNKNOWN_OUTCOME}`, status, false);
  // During a key rotation, another task may accept the key.
  return new ApiError(message, status, status === 401 || (status === 503 && headers.has('retry-after')));
}

/**
 * Sends one request, and returns the response if it is a success.
 * @param {string} method
 * @param {string} route
 * @param {Record<string, unknown> | undefined} body
 * @param {AbortSignal | undefined} signal
 */
async function send(method, route, body, signal) {
  const key = apiKey();
  const headers = { ...(key && { 'api-key': key }), ...(body && { 'content-type': 'application/json' }) };
  const changes = method !== 'GET' && !body?.dry_run && !route.includes('dry_run=true');
  const options = { method, headers, body: body && JSON.stringify(body), signal };
  const response = await fetch(`v1/${route}`, { ...options, cache: 'no-store', redirect: 'error' }).catch((error) => {
    throw new ApiError(`No response (${messageOf(error)}).${changes ? ` ${UNKNOWN_OUTCOME}` : ''}`, 0, false);
  });
  if (!response.ok) throw await refusal(response, changes);
  return response;
}

/**
 * Repeats a request that a task refused without acting. A request without a response is never repeated.
 * @template Answer
 * @param {() => Promise<Answer>} request
 */
async function withRetries(request) {
  for (let attempt = 1; ; attempt++) {
    try {
      return await request();
    } catch (error) {
      if (!(error instanceof ApiError && error.retryable) || attempt === ATTEMPTS) throw error;
      await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
    }
  }
}

/**
 * Sends a request on the operator's behalf.
 * @param {string} method
 * @param {string} route
 * @param {Record<string, unknown>} [body]
 */
const request = (method, route, body) =>
  withRetries(() => send(method, route, body, AbortSignal.timeout(REQUEST_TIMEOUT_MS)));

/** @type {<Answer>(method: string, route: string, body?: Record<string, unknown>) => Promise<Answer>} */
const requestJson = async (method, route, body) => (await request(method, route, body)).json();

/**
 * Reads a route once. The next refresh is the retry.
 * @type {<Answer>(route: string) => Promise<Answer>}
 */
const poll = async (route) => (await send('GET', route, undefined, AbortSignal.timeout(POLL_TIMEOUT_MS))).json();

/**
 * A route that is too costly for every refresh. `version` changes with each answer.
 * @template Answer
 * @param {string} route
 * @param {number} interval In milliseconds.
 * @returns {SlowSource<Answer>}
 */
function slowSource(route, interval) {
  /** @returns {SlowAnswer<Answer>} */
  const empty = () => ({ value: null, problem: '', version: 0, readAt: 0, dueAt: 0 });
  let known = empty();
  // A slow answer must not replace that of a later request.
  let [requests, answered] = [0, 0];
  return {
    current: () => known,
    forget() {
      known = empty();
    },
    /** @param {boolean} now */
    async refresh(now) {
      const own = known;
      if (!now && (document.hidden || Date.now() < own.dueAt)) return;
      own.dueAt = Date.now() + interval;
      const number = ++requests;
      try {
        const value = await requestJson('GET', route);
        if (number < answered) return;
        answered = number;
        Object.assign(own, { value, problem: '', readAt: Date.now() });
      } catch (error) {
        Object.assign(own, { problem: messageOf(error), dueAt: Date.now() + Math.min(interval, FAILED_READ_RETRY_MS) });
      }
      own.version++;
      render();
    },
  };
}

/** @type {(route: string, parameters: Record<string, string>) => string} */
const withQuery = (route, parameters) => `${route}?${new URLSearchParams(parameters)}`;

/**
 * Yields each line of a stream of JSON lines.
 * @param {Response} response
 */
async function* jsonLines(response) {
  if (!response.body) return;
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const lines = (rest + chunk.value).split('\n');
    rest = lines.pop() ?? '';
    for (const line of lines.filter(Boolean)) yield JSON.parse(line);
  }
}
