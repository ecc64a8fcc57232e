// What the history tells of a key that does not exist.

import type { Base64 } from '../../api/bytes';
import { call } from '../../api/client';
import { useRead } from '../../api/hooks';
import { useNeedsLeader } from '../../api/leader';
import type { History, KeyValue } from '../../api/messages';
import { Nothing, Problem } from '../../parts/notes';
import type { Secrets } from '../../parts/secrets';
import { When, Who } from '../../parts/stamp';
import { ValueView } from '../../parts/value-view';
import { HistoryEnd } from './history-end';

interface Props {
  name: Base64;
  secrets: Secrets;
  onRestore: ((version: KeyValue) => void) | undefined;
}

/** The deletion and the version before it. Two calls, because a large value does not share an answer. */
async function readDeletion(key: Base64, signal: AbortSignal) {
  const newestBefore = (revision?: string) => call<History>('inspection/history', { key, limit: 1, before_revision: revision }, signal);
  const { versions: [deletion] = [], stamps: [stamp] = [], compact_revision } = await newestBefore();
  if (deletion?.type !== 'DELETE') return { compacted: compact_revision };
  const revision = deletion.kv.mod_revision;
  const last = (await newestBefore(revision)).versions?.find(({ type }) => type !== 'DELETE')?.kv;
  return { revision, stamp, last };
}

export function DeletedKey({ name, secrets, onRestore }: Props) {
  const { data, error } = useRead((signal) => readDeletion(name, signal), [name]);
  const leaderGuard = useNeedsLeader();
  if (error) return <Problem error={error} />;
  if (!data) return null;
  const { revision, stamp, last } = data;
  if (!revision) return [<Nothing key="note">This key does not exist.</Nothing>, <HistoryEnd key="end" compacted={data.compacted} />];
  return (
    <>
      <p class="notice warn">
        This key was deleted at revision {revision}
        {stamp && (
          <>
            , on <When stamp={stamp} />, by <Who stamp={stamp} />
          </>
        )}
        . {last ? 'Its history is kept until the next compaction.' : 'Its values have been compacted.'}
      </p>
      {last && (
        <>
          <div class="title">
            <h2>Last value (revision {last.mod_revision})</h2>
            {onRestore && (
              <button type="button" class="primary" {...leaderGuard} onClick={() => onRestore(last)}>
                Restore
              </button>
            )}
          </div>
          <ValueView kv={last} secrets={secrets} />
        </>
      )}
    </>
  );
}
