// Locks and elections. They look the same in the store: the oldest key under the name holds it.

import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import { type Base64, keyOf, keyText } from '../../api/bytes';
import { call } from '../../api/client';
import { useRead } from '../../api/hooks';
import { hex, type KeyValue, type Lock, type Locks as Listed } from '../../api/messages';
import { useReadScope } from '../../api/rights';
import { linkTo } from '../../location';
import { KeyName, Text } from '../../parts/name';
import { Nothing, Problem } from '../../parts/notes';
import { Who } from '../../parts/stamp';
import { Table } from '../../parts/table';
import { count } from '../../parts/text';
import { summary } from '../../values/recognize';
import { Age, headOf, Opener, type Owner, Owners, readPermitted, readTtl, SCHEDULE } from './owners';

type HeldLock = Lock & { claims: KeyValue[]; first: KeyValue; ttl: string };

async function readLocks(prefix: Base64, signal: AbortSignal): Promise<{ locks: HeldLock[]; isCut: boolean }> {
  const replies = await readPermitted(prefix, (name) => call<Listed>('inspection/locks', { prefix: name }, signal));
  const locks = replies.flatMap((reply) => reply.locks ?? []).flatMap(({ name = '', claims = [], ...lock }) => claims.slice(0, 1).map((first) => ({ ...lock, name, claims, first })));
  return {
    locks: await Promise.all(locks.map(async (lock) => ({ ...lock, ttl: await readTtl(lock.first.lease, signal) }))),
    isCut: replies.some((reply) => reply.more),
  };
}

/** Whether a key is not `NAME/LEASE-ID`: it has lost its lease, say, or belongs to a nested lock. */
function isBlocker({ name }: Lock, { key, lease }: KeyValue): boolean {
  return lease === undefined || atob(key) !== `${atob(name)}/${BigInt(lease).toString(16)}`;
}

export function Locks({ prefix }: { prefix: string }): JSX.Element {
  const { data, error } = useRead((signal) => readLocks(keyOf(prefix), signal), [prefix], SCHEDULE);
  const [opened, setOpened] = useState<Base64>();
  const scope = useReadScope();
  const queue = data?.locks.find(({ name }) => name === opened);
  return (
    <section>
      <h2>Locks and elections</h2>
      {error && <Problem error={error} />}
      {data?.locks.length === 0 && !data.isCut && <Nothing>There are no locks or elections{prefix && ' with this prefix'}{scope}.</Nothing>}
      {!!data?.locks.length && (
        <Table label="Locks and elections" kind="cards" head={headOf(['Name', 'Holder', 'Held', 'TTL', 'Waiting'])}>
          {data.locks.map((lock) => (
            <tr key={lock.name}>
              <Opener name={lock.name} opened={opened} onOpen={setOpened} />
              <td data-label="Holder" class="wide">
                <Holder lock={lock} />
              </td>
              <td data-label="Held" class="wide">
                <Held lock={lock} />
              </td>
              <td data-label="TTL">{lock.ttl}</td>
              <td data-label="Waiting">{count(lock.claims.length - 1)}</td>
            </tr>
          ))}
        </Table>
      )}
      {data?.isCut && <p class="dim">The search has stopped early, so locks or waiters may be missing. Filter by prefix.</p>}
      {queue && (
        <Owners key={queue.name} title="Queue of" name={queue.name} titles={['State', 'Who', 'For', 'TTL', 'Lease']} keys={queue.claims} row={(owner) => <Queued lock={queue} owner={owner} />} />
      )}
    </section>
  );
}

function Queued({ lock, owner: { kv, created, ttl } }: { lock: HeldLock; owner: Owner }): JSX.Element {
  const isFirst = kv.key === lock.first.key;
  return (
    <>
      <th scope="row">{isBlocker(lock, kv) ? 'blocks' : isFirst ? 'holds' : 'waits'}</th>
      <td data-label="Who" class="wide">
        <Who stamp={created} />
      </td>
      <td data-label="For" class="wide">
        {isFirst ? <Held lock={lock} /> : <Age stamp={created} />}
      </td>
      <td data-label="TTL">{ttl}</td>
      <td data-label="Lease">{kv.lease ? <code>{hex(kv.lease)}</code> : 'none'}</td>
    </>
  );
}

function Holder({ lock }: { lock: HeldLock }): JSX.Element {
  const kv = lock.first;
  const link = linkTo('keys', { key: keyText(kv.key) });
  if (isBlocker(lock, kv)) {
    return (
      <>
        <span class="warn">blocked by</span>{' '}
        <a class="blocker" href={link}>
          <KeyName name={kv.key} />
        </a>
      </>
    );
  }
  const value = summary(kv.key, kv.value ?? '', 60);
  return (
    <>
      {value && (
        <span class="key">
          <Text text={value} />,{' '}
        </span>
      )}
      <Who stamp={lock.holder} />
      <small>
        <a href={link}>lease {hex(kv.lease)}</a>
      </small>
    </>
  );
}

/** If it is unknown when the lock was acquired, the time since the request is an upper bound. */
function Held({ lock: { since, holder } }: { lock: Lock }): JSX.Element {
  return since?.time_ms ? <Age stamp={since} /> : <Age stamp={holder} isBound />;
}
