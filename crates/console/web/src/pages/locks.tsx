// Locks and elections. They look the same in the store: the oldest key of those who wait has it.

import { type Base64, keyOf, keyText } from '../api/bytes';
import { call, Refused } from '../api/client';
import { useRead } from '../api/hooks';
import { hex, type Lock, type Locks as Listed, number } from '../api/messages';
import { readableBelow, useReadScope } from '../api/rights';
import { linkTo, replace } from '../location';
import { KeyName, Text } from '../parts/name';
import { isUnsupported, Nothing, Problem } from '../parts/notes';
import { When, Who } from '../parts/stamp';
import { Table } from '../parts/table';
import { count, duration } from '../parts/text';
import { summary } from '../values/recognize';

const WAITERS_SHOWN = 5;

/** All locks below a prefix, or else those that the user may read. */
async function readLocks(prefix: Base64, signal: AbortSignal): Promise<Listed[]> {
  const below = (name: Base64) => call<Listed>('inspection/locks', { prefix: name }, signal);
  try {
    return [await below(prefix)];
  } catch (error) {
    const prefixes = error instanceof Refused && error.isForbidden ? (await readableBelow(prefix)).filter(({ isPrefix }) => isPrefix) : [];
    if (prefixes.length === 0) throw error;
    return Promise.all(prefixes.map(({ name }) => below(name)));
  }
}

export function Locks({ prefix }: { prefix: string }) {
  const { data, error } = useRead((signal) => readLocks(keyOf(prefix), signal), [prefix], { interval: 3000 });
  const scope = useReadScope();
  const locks = data?.flatMap((reply) => reply.locks ?? []) ?? [];
  return (
    <section>
      <div class="title">
        <h2>Locks and elections</h2>
        <div class="bar" hidden={isUnsupported(error)}>
          <input
            type="search"
            aria-label="Name prefix"
            placeholder="Filter by prefix…"
            value={prefix}
            onInput={(event) => replace('leases', { prefix: event.currentTarget.value })}
          />
        </div>
      </div>
      {error && <Problem error={error} />}
      {data && locks.length === 0 && <Nothing>There are no locks or elections{prefix && ' with this prefix'}{scope}.</Nothing>}
      {locks.length > 0 && (
        <Table label="Locks and elections" kind="cards" head={['Name', 'Holder', 'Since', 'Waiters'].map((title) => <th key={title}>{title}</th>)}>
          {locks.map((lock) => (
            <LockRow key={lock.name} lock={lock} />
          ))}
        </Table>
      )}
      {data?.some((reply) => reply.more) && <p class="dim">More locks exist. Filter by prefix to find them.</p>}
    </section>
  );
}

function LockRow({ lock: { name, claims = [], holder, since } }: { lock: Lock }) {
  const [owner, ...waiting] = claims;
  if (!owner) return null;
  const value = summary(owner.key, owner.value ?? '', 60);
  // The clocks of the browser and the member may differ.
  const seconds = Math.max(1, Math.floor((Date.now() - number(since?.time_ms)) / 1000));
  return (
    <tr>
      <th scope="row">
        <KeyName name={name} />
      </th>
      <td data-label="Holder" class="wide">
        {value && (
          <span class="key">
            <Text text={value} />,{' '}
          </span>
        )}
        <Who stamp={holder} />
        <small>
          <a href={linkTo('keys', { key: keyText(owner.key) })}>lease {hex(owner.lease)}</a>
        </small>
      </td>
      <td data-label="Since" class="wide">
        {!since && 'requested at '}
        <When stamp={since ?? holder} />
        <small>
          {since?.time_ms && `for ${duration(seconds)}, `}revision {since?.revision ?? owner.create_revision}
        </small>
      </td>
      <td data-label="Waiters" class="wide">
        {waiting.length === 0 ? 'none' : count(waiting.length)}
        {waiting.length > 0 && (
          <small>
            {waiting.length === 1 ? 'lease' : 'leases'} {waiting.slice(0, WAITERS_SHOWN).map((claim) => hex(claim.lease)).join(', ')}
            {waiting.length > WAITERS_SHOWN && ', …'}
          </small>
        )}
      </td>
    </tr>
  );
}
