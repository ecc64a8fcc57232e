// Charts of all members over a range of time.

import { useState } from 'preact/hooks';
import { useRead } from '../api/hooks';
import { number } from '../api/messages';
import { latestOf, nameOf, type Overview, readOverview, valuesOf } from '../api/overview';
import { replace } from '../location';
import { LoadGaps } from '../parts/load-gaps';
import { Problem } from '../parts/notes';
import { type Line, Plot } from '../parts/plot';
import { duration, perSecond, short, size } from '../parts/text';

const RANGES: Record<string, number> = { '5m': 300, '15m': 900, '1h': 3600, '6h': 21_600, '24h': 86_400, '7d': 604_800 };
const POINTS = 120;

interface Chart {
  title: string;
  unit: (value: number) => string;
  /** The names of the curves that can be chosen, by their labels. */
  curves: Record<string, string>;
  /** Whether the cluster has a line of its own, as a sum or a percentile of all requests. */
  hasTotal?: boolean;
}

const percentiles = (name: string) => ({ p99: `${name}_p99_seconds`, p50: `${name}_p50_seconds` });

const CHARTS: Chart[] = [
  { title: 'Requests', unit: perSecond, hasTotal: true, curves: { Writes: 'writes', Reads: 'reads' } },
  { title: 'Write latency', unit: duration, hasTotal: true, curves: percentiles('write') },
  { title: 'Read latency', unit: duration, hasTotal: true, curves: percentiles('read') },
  { title: 'Write path p99', unit: duration, curves: { 'WAL sync': 'log_p99_seconds', Queue: 'queue_p99_seconds', Apply: 'apply_p99_seconds' } },
  { title: 'Backend commits', unit: duration, curves: percentiles('database_commit') },
  { title: 'Applied operations', unit: perSecond, curves: { Puts: 'puts', Deletes: 'deletes', Txns: 'transactions' } },
  { title: 'Watches', unit: short, curves: { 'Events/s': 'watch_events', Watchers: 'watchers', 'Lag in revisions': 'watch_lag_revisions' } },
  { title: 'Client traffic', unit: (value) => `${size(value)}/s`, hasTotal: true, curves: { Sent: 'sent_bytes', Received: 'received_bytes' } },
  { title: 'Database and memory', unit: size, curves: { Size: 'database_bytes', 'In use': 'database_in_use_bytes', Memory: 'memory_bytes' } },
  { title: 'CPU', unit: (value) => `${short(100 * value)}\u00a0%`, curves: { CPU: 'cpu_seconds' } },
  { title: 'Keys', unit: short, curves: { Keys: 'keys' } },
  { title: 'Proposals and elections', unit: short, curves: { Pending: 'waiting_proposals', 'Failed/s': 'failed_proposals', 'Elections/s': 'leader_changes' } },
];

function linesOf(overview: Overview, name: string, hasTotal = false): Line[] {
  const members = overview.members.map((member, color) => ({ label: nameOf(member.state), values: valuesOf(member, name), latest: latestOf(member, name), color }));
  const total = { label: 'all members', values: valuesOf(overview, name), latest: latestOf(overview, name) };
  return hasTotal && members.length > 1 ? [total, ...members] : members;
}

export function Load({ query }: { query: URLSearchParams }) {
  const [range, seconds] = Object.entries(RANGES).find(([name]) => name === query.get('range')) ?? ['15m', 900];
  const [chosen, setChosen] = useState(CHARTS.map(({ curves }) => Object.values(curves)[0] ?? ''));
  const { data, error } = useRead(
    async (signal) => ({ curves: chosen, overview: await readOverview({ curves: [...chosen, 'writes', 'reads'], range_seconds: seconds, points: POINTS }, signal) }),
    [],
    { interval: seconds > 3600 ? 30_000 : 5000, version: `${seconds} ${chosen.join()}` },
  );
  return (
    <>
      <div class="title">
        <h1>Load</h1>
        <Choice label="Time range" options={Object.keys(RANGES).map((name) => [name, name])} chosen={range} onChoose={(name) => replace('load', { range: name })} />
      </div>
      {error && <Problem error={error} />}
      {data && (
        <>
          <LoadGaps overview={data.overview} />
          <div class="plots">
            {CHARTS.map(({ title, unit, curves, hasTotal }, at) => (
              <Plot key={title} title={title} unit={unit} times={(data.overview.times ?? []).map(number)} lines={linesOf(data.overview, data.curves[at] ?? '', hasTotal)}>
                {Object.keys(curves).length > 1 && (
                  <Choice label={title} options={Object.entries(curves)} chosen={data.curves[at]} onChoose={(name) => setChosen(chosen.with(at, name))} />
                )}
              </Plot>
            ))}
          </div>
        </>
      )}
    </>
  );
}

interface ChoiceProps {
  label: string;
  /** The label and the value of each. */
  options: [string, string][];
  chosen: string | undefined;
  onChoose: (value: string) => void;
}

function Choice({ label, options, chosen, onChoose }: ChoiceProps) {
  return (
    <div class="bar choice" role="group" aria-label={label}>
      {options.map(([text, value]) => (
        <button key={value} type="button" aria-pressed={value === chosen} onClick={() => onChoose(value)}>
          {text}
        </button>
      ))}
    </div>
  );
}
