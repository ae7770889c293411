// @ts-check
// How much the page shows of a healthy cluster with six nodes and five collections.
import {
  assertEqual,
  click,
  expand,
  findButton,
  job,
  overviewFields,
  routes,
  run,
  SET,
  see,
  shows,
  until,
} from './driver.js';

const SCREEN = { width: 1280, height: 900 };
const NOW = '2026-12-22T22:00:00Z';
const GIB = 2 ** 30;

const nodes = [...'abcdef'].map((letter, index) => ({
  task: letter.repeat(12),
  peer: String(index + 1),
  zone: `eu-west-1${'abc'[index % 3]}`,
  state: 'alive',
  ready: true,
  leads: index === 0,
  revision: 'vectors:12',
  qdrant: '1.19.0',
  own_alarms: [],
  room: { disk_size: 200 * GIB, disk_free: 120 * GIB, memory_limit: 16 * GIB, memory_used: 5 * GIB },
}));
const shards = nodes.map((_, id) => ({ id, copies: [0, 1, 2].map((step) => [(id + step) % 6]) }));
const collections = ['articles', 'images', 'notes', 'products', 'tags'].map((name) => ({
  name,
  factor: 3,
  bytes: GIB,
  shards,
  transfers: [],
}));
const sample = { at: Date.parse(NOW) / 1000, requests: 0, errors: 0, latency_ms: null, cpu: 9, memory: 31, disk: 40 };

function assertTwoScreens() {
  const { scrollWidth, scrollHeight } = document.documentElement;
  assertEqual(scrollWidth, SCREEN.width);
  if (scrollHeight > 2 * SCREEN.height) throw new Error(`the page is ${scrollHeight} px high`);
}

async function itFitsTwoScreensWithAndWithoutZones() {
  for (const text of [
    'Latest restore point\n2026-12-22 22:00:00 UTC',
    'Replace',
    '1,200,000',
    'There were no requests in this period.',
  ])
    await see(text);
  assertTwoScreens();
  overviewFields.nodes = nodes.map((node) => ({ ...node, zone: null }));
  await until('no zones', () => !shows('eu-west-1'));
  assertTwoScreens();
}

async function detailsOpenOnDemand() {
  for (const [name, text] of Object.entries({ Backups: 'Last 24 hours', Canary: 'Run canary', Events: 'peer.gone' })) {
    assertEqual(shows(text), false);
    await expand(name);
    await see(text);
  }
  assertEqual(document.body.innerText.match(/controller|task/i), null);
}

async function aLongPlanLeavesItsButtonInSight() {
  routes['POST v1/restores'] = () => ({
    job: job('a', 'nothing', 'running'),
    does: Array(60).fill('A step.'),
    costs: [],
  });
  await click('Restore to a time');
  const confirm = await until('the button', () => findButton('Restore'));
  assertEqual(confirm.getBoundingClientRect().bottom < window.innerHeight, true);
}

Object.assign(overviewFields, {
  now: NOW,
  verdict: { state: 'healthy', level: 'ok', title: 'The cluster is healthy', detail: 'All replicas are active.' },
  alarms: [],
  nodes,
  cluster: { wanted_tasks: 6, copies: { wanted: 90, active: 90 }, shards: { all: 30 }, collections },
  plan: {},
  backups: { kept: { newest: SET, all: [{ id: SET, at: sample.at - 900, complete: true }] }, recoverable_until: NOW },
});
routes['GET v1/access'] = () => ({ access: 'manage' });
routes['GET v1/overview/load'] = () => nodes.map(({ task }) => ({ task, samples: [sample], events: [] }));
routes['GET v1/overview/collections'] = () => ({
  collections: collections.map(({ name }) => ({ name, points: 1200000, aliases: [], backups: [{ backup: SET }] })),
  problems: [],
});
run([itFitsTwoScreensWithAndWithoutZones, detailsOpenOnDemand, aLongPlanLeavesItsButtonInSight]);
