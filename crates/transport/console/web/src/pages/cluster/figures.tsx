// The cluster's main figures as tiles, and its recent load as charts.

import type { ComponentChildren } from 'preact';
import { visible } from '../../api/invisible';
import { type Alarm, number } from '../../api/messages';
import { latestOf, type MemberOverview, nameOf, type Overview, valuesOf } from '../../api/overview';
import { linkTo } from '../../location';
import { Plot } from '../../parts/plot';
import { count, duration, known, listed, perSecond, size, things, timestamp } from '../../parts/text';
import { summaryOf } from './doctor';
import { colorOf, type Report } from './health';
import { fullness, Meter, NEARLY_FULL } from './quota';

const POINTS_MIN = 13;

type Level = 'good' | 'warn' | 'bad' | 'dim';

interface Figure {
  value: string;
  detail: ComponentChildren;
  level?: Level | undefined;
}

function Tile({ name, page, value, detail, level }: Figure & { name: string; page?: string }) {
  return (
    <div role="group" aria-label={name}>
      <h2>{page ? <a href={linkTo(page)}>{name}</a> : name}</h2>
      <b class={level}>{value}</b>
      <small>{detail}</small>
    </div>
  );
}

interface Props {
  overview: Overview;
  health: Report | undefined;
  alarms: Alarm[];
  /** The IDs of members that hold no keys. */
  arbiters: string[];
  report: Report | undefined;
}

export function Figures({ overview, health, alarms, arbiters, report }: Props) {
  const withKeys = overview.members.filter(({ state }) => !arbiters.includes(state.member.ID));
  const requests = (kind: string): Figure => ({
    value: known(latestOf(overview, `${kind}s`), perSecond),
    detail: ['p50', 'p99'].map((name) => <div key={name}>{`${name} ${known(latestOf(overview, `${kind}_${name}_seconds`), duration)}`}</div>),
  });
  return (
    <div class="tiles">
      <Tile name="Redundancy" {...redundancyOf(health)} />
      <Tile name="Writes" page="load" {...requests('write')} />
      <Tile name="Reads" page="load" {...requests('read')} />
      <Tile name="Keys" page="keys" value={known(latestOf(overview, 'keys'), count)} detail={`revision ${count(number(overview.header?.revision))}`} />
      <Tile name="Database" page="space" {...databaseOf(withKeys)} />
      <Tile name="Backup" {...backupOf(withKeys)} />
      <Tile name="Encryption at rest" {...encryptionOf(overview.members)} />
      <Tile {...problemsOf(alarms, health, report)} />
    </div>
  );
}

/** The large text is the worst that is known: alarms, then critical findings, then warnings. */
export function problemsOf(alarms: Alarm[], health: Report | undefined, report: Report | undefined): Figure & { name: string } {
  const raised = [...new Set(alarms.map(({ alarm }) => alarm))];
  const doctor = report && <div key="doctor">{summaryOf(report)}</div>;
  if (raised.length > 0) return { name: 'Alarms', value: raised.join(', '), level: 'bad', detail: ['writes are refused', doctor] };
  const live = health?.findings ?? [];
  const findings = [...live, ...(report?.findings.filter(({ id }) => !live.some((shown) => shown.id === id)) ?? [])];
  if (findings.length === 0) return { name: 'Alarms', value: 'None', detail: doctor };
  const critical = findings.filter(({ severity }) => severity === 'critical').length;
  const value = critical > 0 ? `${critical} critical` : things(findings.length, 'warning');
  return { name: 'Findings', value, level: critical > 0 ? 'bad' : 'warn', detail: doctor };
}

function redundancyOf(health: Report | undefined): Figure {
  if (!health) return { value: '–', detail: 'not known yet' };
  const { working, voters, spare, level, unknown } = health.verdict;
  const color = colorOf(health.verdict);
  const margin = level === 'critical' || unknown.length > 0 ? 'see the verdict' : `${spare || 'none'} may fail`;
  return { value: `${working} of ${voters}`, level: color === 'good' ? undefined : color, detail: ['voters are known to work', <div key="spare">{margin}</div>] };
}

/** The fullest database, since it is the first to raise the alarm. */
function databaseOf(members: MemberOverview[]): Figure {
  const statuses = members.flatMap(({ state }) => state.status ?? []);
  const [status] = statuses.sort((a, b) => fullness(b) - fullness(a) || number(b.dbSize) - number(a.dbSize));
  if (!status) return { value: '–', detail: '' };
  const part = fullness(status);
  return {
    value: size(number(status.dbSize)),
    level: part >= NEARLY_FULL ? 'warn' : undefined,
    detail: part > 0 ? [`${Math.floor(100 * part)}\u00a0% of ${size(number(status.dbSizeQuota))} quota`, <Meter key="meter" status={status} />] : 'no quota',
  };
}

export function backupOf(members: MemberOverview[]): Figure {
  const states = members.flatMap(({ backup, state }) => (backup ? [{ ...backup, name: nameOf(state) }] : []));
  const silent = members.filter(({ release }) => !release).map(({ state }) => nameOf(state));
  if (states.length === 0) return { value: 'Off', level: 'dim', detail: silent.length > 0 ? `unknown for ${listed(silent)}` : 'no continuous backup' };
  const failing = states.filter(({ problem }) => problem);
  if (failing.length > 0) return { value: 'Failing', level: 'bad', detail: `see the finding about ${listed(failing.map(({ name }) => name))}` };
  const writer = states.find(({ is_writing }) => is_writing);
  if (!writer) return { value: 'Waiting', level: 'warn', detail: 'no member writes it now' };
  const copy = writer.copy_time_ms && <div title={timestamp(number(writer.copy_time_ms))}>full copy {duration(Math.max(1, Date.now() / 1000 - number(writer.copy_time_ms) / 1000))} ago</div>;
  return { value: 'On', level: 'good', detail: [`lag ${duration(writer.lag_seconds ?? 0)}`, copy] };
}

export function encryptionOf(members: MemberOverview[]): Figure {
  const names = (some: MemberOverview[]) => listed(some.map(({ state }) => nameOf(state)));
  const keys = [...new Set(members.flatMap(({ encryption }) => encryption?.key_id ?? []))];
  const plain = members.filter(({ encryption, release }) => (encryption ? !encryption.key_id : release?.startsWith('etcd')));
  const unknown = members.filter((member) => !member.encryption && !plain.includes(member));
  const rest = unknown.length > 0 && `unknown for ${names(unknown)}`;
  if (keys.length === 0) return { value: plain.length > 0 ? 'Off' : '–', level: 'dim', detail: rest || 'files are not encrypted' };
  if (plain.length > 0) return { value: 'Partial', level: 'warn', detail: `off at ${names(plain)}` };
  if (members.some(({ encryption }) => encryption?.is_changing)) return { value: 'Changing', level: 'warn', detail: 'some files have an earlier key or none' };
  return { value: 'On', level: 'good', detail: rest || `key ${visible(keys.join(', '))}` };
}

export function RecentLoad({ overview }: { overview: Overview }) {
  // The charts of a cluster that has just started are not mostly empty.
  const firstKnown = valuesOf(overview, 'keys').findIndex(Number.isFinite);
  const first = Math.max(0, Math.min(firstKnown, (overview.times?.length ?? 0) - POINTS_MIN));
  const times = (overview.times ?? []).slice(first).map(number);
  const lines = (labels: Record<string, string>) =>
    Object.entries(labels).map(([label, name], color) => ({ label, color, values: valuesOf(overview, name).slice(first), latest: latestOf(overview, name) }));
  return (
    <div class="plots">
      <Plot title="Requests" unit={perSecond} times={times} lines={lines({ writes: 'writes', reads: 'reads' })} />
      <Plot title="Write latency" unit={duration} times={times} lines={lines({ p50: 'write_p50_seconds', p99: 'write_p99_seconds' })} />
      <Plot title="Read latency" unit={duration} times={times} lines={lines({ p50: 'read_p50_seconds', p99: 'read_p99_seconds' })} />
    </div>
  );
}
