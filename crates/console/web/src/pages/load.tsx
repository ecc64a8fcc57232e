// What the member has done since its start.

import { call } from '../api/client';
import { useRead } from '../api/hooks';
import { type Load as Measured, number } from '../api/messages';
import { Nothing, Problem } from '../parts/notes';
import { type Line, Plot } from '../parts/plot';
import { duration, short, size } from '../parts/text';

interface PlotOf {
  title: string;
  unit: (value: number) => string;
  /** Names of the series, with their labels. */
  lines: Record<string, string>;
  /** Whether the values count what has happened since the moment before. */
  isRate?: boolean;
}

const perSecond = (value: number) => `${short(value)}/s`;

const PLOTS: PlotOf[] = [
  { title: 'Requests', unit: perSecond, isRate: true, lines: { puts: 'puts', ranges: 'reads', transactions: 'transactions', deletes: 'deletes' } },
  { title: 'Answer time of puts and reads', unit: duration, lines: { put_p50_seconds: 'put, half', put_p99_seconds: 'put, 99 %', range_p99_seconds: 'read, 99 %' } },
  { title: 'Where writes spend their time (99 %)', unit: duration, lines: { queue_p99_seconds: 'queue', log_p99_seconds: 'log, with sync to disk', apply_p99_seconds: 'apply' } },
  { title: 'Writes of the database file', unit: duration, lines: { database_commit_p50_seconds: 'half', database_commit_p99_seconds: '99 %' } },
  { title: 'Watch events', unit: perSecond, isRate: true, lines: { watch_events: 'events' } },
  { title: 'Revisions that the slowest watcher is behind', unit: short, lines: { watch_lag_revisions: 'revisions' } },
  { title: 'Memory and database', unit: size, lines: { memory_bytes: 'memory', database_bytes: 'database', database_in_use_bytes: 'in use' } },
  { title: 'Traffic of clients', unit: (value) => `${size(value)}/s`, isRate: true, lines: { received_bytes: 'received', sent_bytes: 'sent' } },
  { title: 'Keys', unit: short, lines: { keys: 'keys' } },
  { title: 'Trouble', unit: short, lines: { failed_proposals: 'failed proposals', leader_changes: 'changes of the leader', waiting_proposals: 'waiting proposals' } },
];

export function Load() {
  const { data, error } = useRead((signal) => call<Measured>('inspection/load', {}, signal), [], { interval: 5000 });
  const times = (data?.times ?? []).map(number);
  const line = (name: string, label: string, isRate: boolean): Line => {
    const values = data?.series?.find((series) => series.name === name)?.values ?? [];
    const perTime = (value: number, at: number) => value / Math.max(1, (times[at] ?? 0) - (times[at - 1] ?? times[at] ?? 0));
    return { label, values: isRate ? values.map(perTime) : values };
  };
  return (
    <>
      <div class="title">
        <h1>Load</h1>
        {times.length > 1 && <p>of this member since {new Date((times[0] ?? 0) * 1000).toLocaleString()}</p>}
      </div>
      {error && <Problem error={error} />}
      {data && times.length < 2 && <Nothing>The member has just started. The first plots come in some seconds.</Nothing>}
      {times.length > 1 && (
        <div class="plots">
          {PLOTS.map(({ title, unit, lines, isRate = false }) => (
            <Plot
              key={title}
              title={title}
              unit={unit}
              times={times}
              lines={Object.entries(lines).map(([name, label]) => line(name, label, isRate))}
            />
          ))}
        </div>
      )}
    </>
  );
}
