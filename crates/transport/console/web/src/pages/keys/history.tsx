// The versions of a key, and the differences between any two.

import { useState } from 'preact/hooks';
import type { Base64 } from '../../api/bytes';
import { call } from '../../api/client';
import { useRead } from '../../api/hooks';
import { useNeedsLeader } from '../../api/leader';
import { type Event, type History, type KeyValue, number, type Stamp } from '../../api/messages';
import { Differences } from '../../parts/differences';
import { Nothing, Problem } from '../../parts/notes';
import type { Secrets } from '../../parts/secrets';
import { When, Who } from '../../parts/stamp';
import { Table } from '../../parts/table';
import { size } from '../../parts/text';
import { HistoryEnd } from './history-end';

interface Props {
  name: Base64;
  /** The current revision of the key; undefined if it does not exist. */
  revision: string | undefined;
  secrets: Secrets;
  onRestore: ((version: KeyValue) => void) | undefined;
}

/** The newest versions. A page has 100, or fewer if they are large; at least two are read, so that there is something to compare. */
async function readVersions(key: Base64, pages: number, signal: AbortSignal) {
  const versions: Event[] = [];
  const stamps = new Map<string, Stamp>();
  for (let page = 1; ; page += 1) {
    const reply = await call<History>('inspection/history', { key, before_revision: versions.at(-1)?.kv.mod_revision }, signal);
    versions.push(...(reply.versions ?? []));
    for (const stamp of reply.stamps ?? []) stamps.set(stamp.revision, stamp);
    if (!reply.more || (page >= pages && versions.length >= 2 * pages)) return { versions, stamps, hasMore: reply.more, compacted: reply.compact_revision };
  }
}

export function KeyHistory({ name, revision, secrets, onRestore }: Props) {
  const [pages, setPages] = useState(1);
  const { data, error } = useRead((signal) => readVersions(name, pages, signal), [name], { version: `${revision} ${pages}` });
  const [chosen, setChosen] = useState<{ from?: string; to?: string }>({});
  const leaderGuard = useNeedsLeader();
  if (!data) return error ? <Problem error={error} /> : null;
  const { versions, stamps, hasMore, compacted } = data;
  if (versions.length === 0) return [<Nothing key="note">No versions were found.</Nothing>, <HistoryEnd key="end" compacted={compacted} />];
  // etcd does not record when and by whom a revision was written.
  const hasStamps = stamps.size > 0;
  const at = (mod: string | undefined) => versions.findIndex((event) => event.kv.mod_revision === mod);
  const to = Math.max(0, at(chosen.to));
  const from = at(chosen.from) < 0 ? to + 1 : at(chosen.from);
  const [before, after] = [versions[from]?.kv, versions[to]?.kv];
  return (
    <div class="history">
      {error && <Problem error={error} />}
      <Table
        label="Versions"
        kind="versions"
        hasButtons={onRestore !== undefined}
        head={
          <>
            <th>From</th>
            <th>To</th>
            <th class="number">Revision</th>
            <th>Event</th>
            {hasStamps && <th>Time</th>}
            {hasStamps && <th>Client</th>}
            <th class="number">Size</th>
          </>
        }
      >
        {versions.map(({ type, kv }, position) => {
          const mod = kv.mod_revision ?? '';
          const choice = (side: 'from' | 'to', isChosen: boolean) => (
            <td>
              <input type="radio" name={side} aria-label={`Compare ${side} revision ${mod}`} checked={isChosen} onChange={() => setChosen({ ...chosen, [side]: mod })} />
            </td>
          );
          return (
            <tr key={mod}>
              {choice('from', position === from)}
              {choice('to', position === to)}
              <td class="number">{mod}</td>
              <td>{type === 'DELETE' ? 'deleted' : number(kv.version) === 1 ? 'created' : 'updated'}</td>
              {hasStamps && (
                <>
                  <td>
                    <When stamp={stamps.get(mod)} />
                  </td>
                  <td>
                    <Who stamp={stamps.get(mod)} />
                  </td>
                </>
              )}
              <td class="number">{type !== 'DELETE' && size(atob(kv.value ?? '').length)}</td>
              {onRestore && (
                <td class="buttons">
                  {type !== 'DELETE' && mod !== revision && (
                    <button type="button" {...leaderGuard} onClick={() => onRestore(kv)}>
                      Restore
                    </button>
                  )}
                </td>
              )}
            </tr>
          );
        })}
      </Table>
      {hasMore && (
        <button type="button" class="link" onClick={() => setPages(pages + 1)}>
          Show older versions
        </button>
      )}
      {!hasMore && (compacted || !hasStamps) && <HistoryEnd compacted={compacted} />}
      <h2>{before ? `From revision ${before.mod_revision} to ${after?.mod_revision}` : `Revision ${after?.mod_revision}`}</h2>
      <Differences name={name} before={before?.value} after={after?.value} secrets={secrets} />
    </div>
  );
}
