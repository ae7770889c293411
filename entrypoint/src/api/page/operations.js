// @ts-check
// The progress and results of actions. They are kept for the tab, so they survive a reload. A failure stays until it is
// dismissed, and a success until then or until the next operation.

const MOST_RESULTS = 5;

/** @type {Operation[]} */
let operations = [];

function loadOperations() {
  /** @type {Operation[]} */
  const saved = JSON.parse(savedOperations.get() ?? '[]');
  operations = saved.map((operation) => {
    if (!operation.running || operation.kind !== 'stream') return operation;
    const lines = [`${operation.title}: the page was reloaded before the result arrived. Start it again.`];
    return { id: operation.id, kind: 'result', tone: 'warn', title: 'Result unknown', lines };
  });
}

/** @param {Operation[]} all */
function setOperations(all) {
  const dropped = all.filter((operation) => !operation.running).slice(MOST_RESULTS);
  operations = all.filter((operation) => !dropped.includes(operation));
  savedOperations.set(operations.length ? JSON.stringify(operations) : null);
  render();
}

/** @param {string} id */
const findOperation = (id) => operations.find((operation) => operation.id === id);

/**
 * Adds an operation, or replaces the one with the same ID.
 * @param {Operation} operation
 */
function showOperation(operation) {
  // An answer may arrive after the key was forgotten.
  if (!$('ask').hidden) return;
  const earlier = findOperation(operation.id);
  if (earlier?.title !== operation.title) setText('announcement', operation.title);
  const kept = operations.filter((other) => other.running || other.tone !== 'ok');
  setOperations(earlier ? operations.map((other) => (other === earlier ? operation : other)) : [operation, ...kept]);
}

/** @type {(tone: Tone, title: string, line: string) => void} */
const showResult = (tone, title, line) => showOperation({ id: 'result', kind: 'result', tone, title, lines: [line] });

/**
 * Runs work whose result arrives only in the response to its request.
 * @param {string} name
 * @param {string} line
 * @param {(progress: (bytes: ByteCount) => void) => Promise<Pick<Operation, 'tone' | 'title' | 'lines'>>} work
 */
async function runOperation(name, line, work) {
  const id = `${name} ${Date.now()}`;
  /** @param {ByteCount} [bytes] */
  const progress = (bytes) =>
    showOperation({
      id,
      kind: 'stream',
      tone: 'busy',
      title: `${name} in progress`,
      lines: [line],
      running: true,
      bytes,
    });
  progress();
  try {
    showOperation({ id, kind: 'result', ...(await work(progress)) });
  } catch (error) {
    showOperation({ id, kind: 'result', tone: 'bad', title: `${name} did not finish`, lines: [messageOf(error)] });
  }
  refreshAfterChange();
}

/** @param {Operation} operation */
function operationButtons({ id, kind, title, running }) {
  const dismiss = () => {
    setOperations(operations.filter((operation) => operation.id !== id));
    $('operations').focus();
  };
  // A backup runs on without this tab.
  if (!running || kind === 'backup') return [button('Dismiss', dismiss, { 'aria-label': `Dismiss: ${title}` })];
  return kind === 'restore' ? [actionButton('Cancel restore', cancelRestoreAction)] : [];
}

/** @param {Operation} operation */
function operationCard(operation) {
  const { tone, title, lines, bytes: count } = operation;
  const bar =
    count && count.total > 0
      ? [
          el('progress', { value: count.done, max: count.total, 'aria-label': title }),
          soft(`${bytes(count.done)} of ${bytes(count.total)}`),
        ]
      : div('flow');
  return div(
    `card alarm operation ${tone}`,
    div('row', el('h3', null, title), div('buttons end', operationButtons(operation))),
    lines.filter(Boolean).map((line) => para(withUtcTimes(line))),
    tone === 'busy' && div('spaced', bar),
  );
}

function drawOperations() {
  draw('operations', [operations, state.access], () => operations.map(operationCard));
}
