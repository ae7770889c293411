// @ts-check
// The canary's last result, and running it now.

const MOST_PROBLEMS = 8;

/** @param {CanaryRun} run */
const canaryProblems = (run) => run.steps.flatMap((step) => step.problems).slice(0, MOST_PROBLEMS);

/** @param {CanaryRun} run */
function canaryRunView(run) {
  const steps = run.steps.map(({ name, seconds, problems }) =>
    tag(problems.length ? 'bad' : 'ok', `${name} ${Math.round(seconds * 1000)} ms`),
  );
  return div(
    '',
    `On ${plural(run.nodes, 'node')} at ${utcText(run.at)}`,
    div('steps', steps),
    list(canaryProblems(run)),
  );
}

/** @param {Overview} overview */
function drawCanary({ canary: { last, rests } }) {
  draw('canary-summary', [last, rests], () => {
    if (!last) return rests ? 'skipped' : 'not run yet';
    return [canaryProblems(last).length ? tag('bad', 'failed') : 'passed', ` at ${utcText(last.at)}`];
  });
  draw('canary', [last, rests, state.access], () => [
    last ? canaryRunView(last) : soft('The canary has not run under this leader.'),
    rests && soft(`Skipped: ${rests}.`),
    div('spaced', actionButton('Run canary', canaryAction)),
  ]);
}

/** @returns {Action} */
function canaryAction() {
  return {
    title: 'Run the canary',
    plan: () => ({
      does: [
        'The leader creates a small temporary collection, writes, reads and searches it on every node, and deletes it.',
      ],
      loses: [],
      verb: 'Run canary',
      run(owner) {
        runOperation('Canary', 'Testing every node.', async () => {
          /** @type {CanaryRun} */
          const run = await requestJson('POST', withQuery('canary', { owner }));
          const problems = canaryProblems(run);
          if (problems.length) return { tone: 'bad', title: 'Canary failed', lines: problems };
          return {
            tone: 'ok',
            title: 'Canary passed',
            lines: [`${plural(run.nodes, 'node')} in ${run.seconds.toFixed(2)} s.`],
          };
        });
      },
    }),
  };
}
