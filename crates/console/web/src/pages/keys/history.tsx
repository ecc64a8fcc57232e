// The versions of a key: the differences between any two, and a restore of one.

import { useState } from 'preact/hooks';
import { type Base64, toBytes } from '../../api/bytes';
import { call } from '../../api/client';
import { useRead } from '../../api/hooks';
import { type Event, type History, number } from '../../api/messages';
import { canEdit } from '../../settings';
import { Question } from '../../parts/dialog';
import { Differences } from '../../parts/differences';
import { Nothing, Problem } from '../../parts/notes';
import { When, Who } from '../../parts/stamp';
import { size } from '../../parts/text';
import { comparable } from '../../values/forms';
import { putUnchanged } from './detail';

interface Props {
  name: Base64;
  /** The present revision of the key; 0 if it does not exist. */
  revision: string;
  onChange: () => void;
}

const LIMIT = 100;

const textOfVersion = (event: Event | undefined) => (event && event.type !== 'DELETE' ? comparable(toBytes(event.kv.value ?? '')) : '');

export function KeyHistory({ name, revision, onChange }: Props) {
  const [limit, setLimit] = useState(LIMIT);
  const { data, error } = useRead((signal) => call<History>('inspection/history', { key: name, limit }, signal), [name, revision, limit]);
  const [chosen, setChosen] = useState<{ from?: string; to?: string }>({});
  const [restored, setRestored] = useState<Event>();
  const versions = data?.versions ?? [];
  const stamps = new Map(data?.stamps?.map((stamp) => [stamp.revision, stamp]));
  const at = (mod: string | undefined) => versions.findIndex((event) => event.kv.mod_revision === mod);
  const to = Math.max(0, at(chosen.to));
  const from = chosen.from === undefined ? to + 1 : at(chosen.from);
  return (
    <>
      {error && <Problem error={error} />}
      {data && versions.length === 0 && <Nothing>No version of this key is stored.</Nothing>}
      {versions.length > 0 && (
        <div class="history">
          <div class="scroll">
            <table>
              <thead>
                <tr>
                  <th>From</th>
                  <th>To</th>
                  <th class="number">Revision</th>
                  <th>What</th>
                  <th>When</th>
                  <th>By</th>
                  <th class="number">Size</th>
                  {canEdit && <th />}
                </tr>
              </thead>
              <tbody>
                {versions.map((event, position) => {
                  const mod = event.kv.mod_revision ?? '';
                  const stamp = stamps.get(mod);
                  const choice = (side: 'from' | 'to', isChosen: boolean) => (
                    <input
                      type="radio"
                      name={side}
                      aria-label={`Compare ${side} revision ${mod}`}
                      checked={isChosen}
                      onChange={() => setChosen({ ...chosen, [side]: mod })}
                    />
                  );
                  return (
                    <tr key={mod}>
                      <td>{choice('from', position === from)}</td>
                      <td>{choice('to', position === to)}</td>
                      <td class="number">{mod}</td>
                      <td>{event.type === 'DELETE' ? 'deleted' : number(event.kv.version) === 1 ? 'created' : 'changed'}</td>
                      <td>
                        <When stamp={stamp} />
                      </td>
                      <td>
                        <Who stamp={stamp} />
                      </td>
                      <td class="number">{event.type !== 'DELETE' && size(toBytes(event.kv.value ?? '').length)}</td>
                      {canEdit && (
                        <td class="buttons">
                          {event.type !== 'DELETE' && mod !== revision && (
                            <button type="button" onClick={() => setRestored(event)}>
                              Put this one back
                            </button>
                          )}
                        </td>
                      )}
                    </tr>
                  );
                })}
              </tbody>
            </table>
          </div>
          {data?.more && (
            <button type="button" onClick={() => setLimit(limit * 4)}>
              Show older versions
            </button>
          )}
          <Differences before={textOfVersion(versions[from])} after={textOfVersion(versions[to])} />
          {!data?.more && number(data?.compact_revision) > 0 && (
            <p class="dim">What was replaced before revision {data?.compact_revision} is compacted.</p>
          )}
        </div>
      )}
      {restored && (
        <Question
          title={`Put the value of revision ${restored.kv.mod_revision} back?`}
          action="Put back"
          onConfirm={async () => {
            const other = await putUnchanged(name, restored.kv.value ?? '', undefined, revision);
            if (other) throw new Error('The key has changed in the meantime. Reload it and try again.');
            onChange();
          }}
          onClose={() => setRestored(undefined)}
        >
          <Differences before={textOfVersion(versions.find((event) => event.kv.mod_revision === revision))} after={textOfVersion(restored)} />
        </Question>
      )}
    </>
  );
}

/** What the history tells of a key that does not exist. */
export function Deletion({ name }: { name: Base64 }) {
  const { data, error } = useRead((signal) => call<History>('inspection/history', { key: name, limit: 1, keys_only: true }, signal), [name]);
  const [last, stamp] = [data?.versions?.[0], data?.stamps?.[0]];
  if (!data && !error) return null;
  if (last?.type !== 'DELETE') return <Nothing>This key does not exist. If it was deleted, that is compacted.</Nothing>;
  return (
    <Nothing>
      This key was deleted at revision {last.kv.mod_revision}
      {stamp && (
        <>
          , on <When stamp={stamp} />, by <Who stamp={stamp} />
        </>
      )}
      . Its history is still there.
    </Nothing>
  );
}
