// The responses of the management API as far as the page reads them, and the page's own types. A field is optional if
// a task can omit it. That includes any field that the previous release lacks, whose tasks answer in a rolling update.

type Tone = 'ok' | 'warn' | 'bad' | 'busy' | 'hole' | 'none';
type Child = Node | string | number | false | null | undefined | Child[];

interface Attributes {
  click?: (event: Event) => void;
  css?: Record<string, string>;
  [name: string]: unknown;
}

/** `GET /v1/overview` */
interface Overview {
  now: string;
  service: string;
  generation: number | null;
  past_recovery?: string;
  unknown?: string;
  verdict: Verdict;
  links: { name: string; url: string }[];
  ports: { http: number; control: number };
  told_by: { task: string; version: string; controller: boolean; ready: boolean; reason: string };
  alarms: Alarm[];
  lacks_capacity: boolean;
  nodes: ClusterNode[];
  disks: TaskDisk[];
  cluster: {
    wanted_tasks: number | null;
    scale_out_limit: string | null;
    paused: { owner: string; reason: string } | null;
    copies: { wanted: number; active: number };
    shards: { all: number; incomplete: number };
    collections: Collection[] | { unknown: string };
  } | null;
  plan: { why?: string; dry_run?: boolean; actions?: string[]; withheld?: string | null; waiting_on?: string[] } | null;
  repair: { running_seconds: number | null; last_seconds: number | null };
  backups: {
    enabled: boolean;
    kept: { newest: string | null; all: Backup[] } | null;
    making: string | null;
    recoverable_until: string | null;
    says: string;
    verification: string;
  };
  restore: string;
  canary: { last: CanaryRun | null; rests: string | null };
  events: LogEvent[];
}

interface Verdict {
  state: string;
  level: string;
  title: string;
  detail: string;
  action: string | null;
  recovery?: { of: string; steps: RecoveryStep[]; acknowledge: string | null };
}

interface RecoveryStep {
  title: string;
  state: 'done' | 'current' | 'pending';
  text: string;
}

interface Alarm {
  in_verdict: boolean;
  title: string;
  name: string;
  severity: string;
  text: string;
  meaning: string;
  action: string;
}

interface ClusterNode {
  task: string | null;
  peer: string | null;
  uri: string | null;
  zone: string | null;
  state: string;
  says: string;
  ready: boolean;
  leads: boolean;
  leaving: boolean;
  wants_replacement: boolean;
  own_alarms: { name: string; critical: boolean }[];
  revision: string | null;
  qdrant: string | null;
  room: { disk_size?: number; disk_free?: number; memory_limit?: number; memory_used?: number };
}

interface Collection {
  name: string;
  unknown?: string;
  factor: number;
  bytes: number | null;
  resharding: boolean;
  restoring: boolean;
  shards: Shard[];
  transfers: { shard: number; from: number | null; to: number | null; moves: boolean }[];
}

interface Shard {
  id: number;
  key: string | null;
  lost: boolean;
  copies: [node: number | null, state?: string][];
}

interface Backup {
  id: string;
  at: number;
  complete: boolean | null;
  missing: number | null;
  verified: string | null;
  bad: boolean;
  pinned: boolean;
  going: boolean;
  label?: string | null;
}

interface CanaryRun {
  at: string;
  nodes: number;
  seconds: number;
  steps: { name: string; seconds: number; problems: string[] }[];
}

interface LogEvent {
  at: string;
  level: string;
  event: string;
  text: string;
}

/** `GET /v1/overview/collections` */
interface CollectionList {
  collections: ListedCollection[];
  problems: string[];
}

interface ListedCollection {
  name: string;
  exists: boolean | null;
  deleted_at?: string;
  points: number | null;
  aliases: string[];
  backups: CollectionBackup[];
}

interface CollectionBackup {
  backup: string;
  name: string;
  points: number | null;
  bytes: number;
  restorable: boolean;
  drops_to: number | null;
  label: string | null;
}

/** `GET /v1/overview/deletions` */
interface DeletionPage {
  deletions: Deletion[];
  since: string;
  cut_short: boolean;
  notes: string[];
}

interface Deletion {
  at: string;
  restore_to: string;
  text: string;
}

interface DeletionSearch {
  pages: DeletionPage[];
  running?: boolean;
  problem?: { text: string; isLogOff: boolean };
  showsAll?: boolean;
}

interface CollectionSelection {
  name: string;
  list?: CollectionList;
  deletions: DeletionSearch;
  error?: string;
  showsAll?: boolean;
  showsEarlier?: boolean;
}

type Measure = 'requests' | 'errors' | 'latency_ms' | 'cpu' | 'memory' | 'disk';

/** An entry of `GET /v1/overview/load` */
interface TaskLoad {
  task: string;
  samples: ({ at: number } & Record<Measure, number | null>)[];
  events: LogEvent[];
  unknown: string | null;
}

interface SlowAnswer<Answer> {
  value: Answer | null;
  problem: string;
  version: number;
  readAt: number;
  dueAt: number;
}

interface SlowSource<Answer> {
  current(): SlowAnswer<Answer>;
  forget(): void;
  refresh(now: boolean): Promise<void>;
}

/** Times are Unix seconds. */
interface Graph {
  title: string;
  note?: string;
  whyEmpty: string;
  from: number;
  to: number;
  format(value: number): string;
  lines: { name: string; points: { x: number; y: number | null }[] }[];
  marks?: Mark[];
}

interface Mark {
  at: number;
  text: string;
  /** The name of a colour of the theme. */
  colour: string;
}

/** The parts of Chart.js that the page uses. */
interface DrawnChart {
  canvas: HTMLCanvasElement;
  ctx: CanvasRenderingContext2D;
  chartArea: { top: number; height: number };
  scales: { x: { getPixelForValue(value: number): number } };
  destroy(): void;
}

interface ChartPlugin {
  id: string;
  beforeDatasetsDraw(chart: DrawnChart): void;
}

interface ChartItem {
  dataset: { label: string };
  parsed: { x: number; y: number };
}

/** An entry of `GET /v1/changes` */
interface Change {
  at: string;
  owner: string;
  credential: string;
  from: string;
  what: string;
}

/** `GET /v1/catalog` */
interface Catalog {
  backups: { set: string; restorable: boolean; labels: { state: string } }[];
}

/** `GET /v1/catalog/{backup}` */
interface BackupDetails {
  set: string;
  qdrant: string;
  bytes: number;
  manual: boolean;
  expires: string | null;
  pin: { by: string; why: string } | null;
  collections: BackedUpCollection[];
}

interface BackedUpCollection {
  name: string;
  points: number | null;
  bytes: number;
  complete: boolean;
  corrupt: boolean;
  aliases: string[];
  exists: boolean | null;
}

/** `GET /v1/backup-requests/{token}` */
interface BackupProgress {
  state: 'waiting' | 'running' | 'finished' | 'failed';
  line: string;
}

interface ByteCount {
  done: number;
  total: number;
}

/** A line of `POST /v1/verifications` */
interface VerificationLine {
  progress?: { bytes: number; total: number };
  end?: { result: string; line: string };
}

/** `GET /v1/restores` */
interface Restores {
  everything: Recovery | null;
  job: RestoreJob | null;
  /** The time that `job` was asked for. The job itself loses it once the log is folded. */
  until?: string;
  needs_decision: string | null;
  activity: string;
  bytes: ByteCount | null;
  from_leader: boolean;
  operations: OperationRecord[];
}

interface OperationRecord {
  id: string;
  kind: { restore?: string[] };
  requested_by: string;
  phase: string;
  ended_at: string | null;
  outcome: string;
}

interface Recovery {
  set: string | null;
  collections: Record<string, 'pending' | { done?: object; failed?: string }>;
  given_up: string[];
  finished: boolean;
}

interface RestoreJob {
  token: string;
  by: string;
  set: string;
  pieces: Record<string, JobCollection>;
  state: 'running' | 'naming' | 'finished' | { undoing?: string; failed?: string };
  closed?: string[];
  keeps_names?: boolean;
  undo?: 'pending' | { made: string };
  until?: string;
  lost_shards?: LostShards;
  put_back?: { into: string };
}

interface LostShards {
  shards: number[];
}

interface JobCollection {
  from: string;
  present?: string;
  then: 'nothing' | 'name' | 'switch' | { replace: { uuid: string } };
}

interface DeletedCollection {
  name: string;
  points: number | null;
}

/** `POST /v1/restores` */
interface RestoreTarget {
  as?: string;
  replace?: boolean;
  keep_name?: boolean;
  put_back?: boolean;
  newer_qdrant?: boolean;
}

interface RestoreAnswer {
  job?: RestoreJob;
  wish?: { lost: string[] };
  deletes?: DeletedCollection[];
  does: string[];
  costs: string[];
  until?: string;
}

/** What an action would do, shown before the operator confirms it. */
interface Plan {
  does: Child[];
  loses: Child[];
  /** The label of the button that confirms. */
  verb: string;
  /** The name that the operator must type, if the action destroys data. */
  typed?: string;
  /** What the operator agrees to. The action runs only if a second dry run gives the same value. */
  subject?: unknown;
  run(owner: string): Promise<void> | void;
}

interface TaskDisk {
  task: string;
  is_current: boolean | null;
  qdrant: string;
  quarantined: boolean;
  waits_for_claim: boolean;
  failing: boolean;
  cause: { collection: string | null; entry: { index: number; term: number; operation: string } | null } | null;
  set_aside: string[];
}

interface RescueOutcome {
  task: string;
  accepted: boolean;
  text: string;
}

interface Action {
  title: string;
  /** Inputs that the plan depends on. */
  options?: Child;
  /** Inputs that only `run` reads. */
  details?: Child;
  plan(): Promise<Plan> | Plan;
}

/** The progress or result of an action. It is stored as JSON. */
interface Operation {
  id: string;
  kind: 'restore' | 'backup' | 'stream' | 'result';
  tone: Tone;
  title: string;
  lines: string[];
  /** What a restore restores, as it was first reported. */
  what?: string;
  running?: boolean;
  bytes?: ByteCount | null;
}

interface State {
  overview: Overview | null;
  /** Replaces the overview's verdict while the cluster does not respond. */
  outage: Verdict | null;
  access: string;
  restores: Restores | null;
  changes: Change[] | null;
  changesError: string;
}

interface Window {
  Chart?: { new (canvas: HTMLCanvasElement, config: object): DrawnChart; instances: Record<string, DrawnChart> };
  /** Only in Chromium, and only on a secure page. */
  showSaveFilePicker?: (options: { suggestedName: string }) => Promise<FileSystemFileHandle>;
}
