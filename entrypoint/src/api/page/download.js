// @ts-check
// Saving a collection of a backup, or the support bundle, as a file.

/** How long the browser may take to begin saving a file that the page has collected. */
const SAVE_TIMEOUT_MS = 60000;
const PROGRESS_STEP_BYTES = 8 << 20;

/**
 * Asks where to save, and returns the function that saves a stream there. A link cannot carry the API key, so a browser
 * that cannot write files collects the stream first, in its own storage.
 * @param {string} name
 * @returns {Promise<(stream: ReadableStream<Uint8Array>) => Promise<void>>}
 */
async function fileSaver(name) {
  const file = await window.showSaveFilePicker?.({ suggestedName: name }).catch((error) => {
    throw error.name === 'AbortError' ? new Error('Nothing was saved, because no file was chosen.') : error;
  });
  if (file) return async (stream) => stream.pipeTo(await file.createWritable());
  return async (stream) => {
    const href = URL.createObjectURL(await new Response(stream).blob());
    el('a', { href, download: name }).click();
    setTimeout(() => URL.revokeObjectURL(href), SAVE_TIMEOUT_MS);
  };
}

/**
 * @param {string} set
 * @param {BackedUpCollection} collection
 * @returns {Action}
 */
function downloadAction(set, { name, bytes: total }) {
  const file = `${name}-${set}.snapshot`;
  /** @param {string} owner */
  const run = async (owner) => {
    const save = await fileSaver(file);
    runOperation('Download', `Saving ${file}.`, async (showProgress) => {
      const route = withQuery(`${backupRoute(set)}/snapshot`, { collection: name, owner });
      // The stream has no deadline, because it lasts as long as the download.
      const { body } = await withRetries(() => send('GET', route, undefined, undefined));
      if (!body) throw new Error('The response is empty.');
      let [done, shown] = [0, 0];
      /** @type {TransformStream<Uint8Array, Uint8Array>} */
      const counter = new TransformStream({
        transform(chunk, output) {
          done += chunk.length;
          if (done - shown >= PROGRESS_STEP_BYTES) {
            shown = done;
            showProgress({ done: Math.min(done, total), total });
          }
          output.enqueue(chunk);
        },
      });
      await save(body.pipeThrough(counter));
      return { tone: 'ok', title: 'Download finished', lines: [`${file} has ${bytes(done)}.`] };
    });
  };
  const does = [
    `Your browser saves ${file} (about ${bytes(total)}), which the dashboard of any Qdrant can upload.`,
    'The file is not encrypted. Keep this page open until it is saved.',
  ];
  return { title: `Download ${name}`, plan: () => ({ does, loses: [], verb: 'Download', run }) };
}

/** @returns {Action} */
function supportBundleAction() {
  const file = `support-${new Date().toISOString().replace(/[-:]|\.\d+/g, '')}.tar`;
  /** @param {string} owner */
  const run = async (owner) => {
    const save = await fileSaver(file);
    const { body } = await request('GET', withQuery('overview/support', { owner }));
    if (!body) throw new Error('The response is empty.');
    await save(body);
    showResult('ok', 'Support bundle saved', file);
  };
  const does = [
    `Your browser saves ${file}, with every node’s status, plan, events, load, recent log and configuration.`,
    'It has no key, password or payload. It does name collections, addresses and operators.',
  ];
  return { title: 'Download a support bundle', plan: () => ({ does, loses: [], verb: 'Download', run }) };
}
