// What services and locks have in common: the creation and the lease of a key, and their details.

import type { ComponentChildren, JSX } from 'preact';
import { useState } from 'preact/hooks';
import type { Base64 } from '../../api/bytes';
import { call, Refused } from '../../api/client';
import { useRead } from '../../api/hooks';
import { type History, type Int64, type KeyValue, number, type Stamp, type TimeToLive } from '../../api/messages';
import { readableBelow } from '../../api/rights';
import { KeyName } from '../../parts/name';
import { Problem } from '../../parts/notes';
import { When } from '../../parts/stamp';
import { Table } from '../../parts/table';
import { count, duration } from '../../parts/text';

/** A scan of many keys is repeated less often. */
export const SCHEDULE = { interval: 3000, share: 0.05 };
/** Each key takes two requests, so more are shown only on demand. */
const PAGE = 20;

export interface Owner {
  kv: KeyValue;
  /** Absent on etcd, and after a compaction. */
  created: Stamp | undefined;
  ttl: string;
}

/** Reads under a prefix, or else under those of its parts that the user may read. */
export async function readPermitted<T>(prefix: Base64, read: (prefix: Base64) => Promise<T>): Promise<T[]> {
  try {
    return [await read(prefix)];
  } catch (error) {
    const prefixes = error instanceof Refused && error.isForbidden ? (await readableBelow(prefix)).filter(({ isPrefix }) => isPrefix) : [];
    if (prefixes.length === 0) throw error;
    return Promise.all(prefixes.map(({ name }) => read(name)));
  }
}

/** The remaining TTL of a lease. Only the leader knows it. */
export async function readTtl(lease: Int64 | undefined, signal: AbortSignal): Promise<string> {
  if (lease === undefined) return 'never';
  const reply = await call<TimeToLive>('lease/timetolive', { ID: lease }, signal).catch(() => undefined);
  return reply ? remaining(reply) : 'unknown';
}

export const remaining = ({ TTL }: TimeToLive): string => (number(TTL) < 0 ? 'expired' : duration(number(TTL)));

async function readOwner(kv: KeyValue, signal: AbortSignal): Promise<Owner> {
  const request = { key: kv.key, before_revision: String(BigInt(kv.create_revision ?? 0) + 1n), limit: 1, keys_only: true };
  const [{ stamps = [] }, ttl] = await Promise.all([call<History>('inspection/history', request, signal), readTtl(kv.lease, signal)]);
  return { kv, created: stamps.find(({ revision }) => revision === kv.create_revision), ttl };
}

/** The time since a stamp. One in the future shows that the clocks differ. */
export function Age({ stamp, isBound = false }: { stamp: Stamp | undefined; isBound?: boolean }): JSX.Element {
  if (!stamp?.time_ms) return <span class="dim">unknown</span>;
  const seconds = (Date.now() - number(stamp.time_ms)) / 1000;
  return (
    <>
      {seconds < -1 ? <span class="dim">unknown: the clocks differ</span> : `${isBound ? '≤ ' : ''}${duration(Math.max(1, seconds))}`}
      <small>
        {isBound ? 'requested at' : 'since'} <When stamp={stamp} />
      </small>
    </>
  );
}

export const headOf = (titles: string[]): JSX.Element[] => titles.map((title) => <th key={title}>{title}</th>);

/** The name of a service or a lock, which shows and hides its details. */
export function Opener({ name, opened, onOpen }: { name: Base64; opened: Base64 | undefined; onOpen: (name: Base64 | undefined) => void }): JSX.Element {
  return (
    <th scope="row">
      <button type="button" class="link" aria-expanded={name === opened} onClick={() => onOpen(name === opened ? undefined : name)}>
        {name === '' ? '(empty name)' : <KeyName name={name} />}
      </button>
    </th>
  );
}

interface Props {
  title: string;
  name: Base64;
  titles: string[];
  keys: KeyValue[];
  row: (owner: Owner) => ComponentChildren;
}

/** The keys of one service or lock. */
export function Owners({ title, name, titles, keys, row }: Props): JSX.Element {
  const [shown, setShown] = useState(PAGE);
  const first = keys.slice(0, shown);
  const version = first.map(({ key, mod_revision }) => `${key} ${mod_revision}`).join();
  const { data, error } = useRead((signal) => Promise.all(first.map((kv) => readOwner(kv, signal))), [], { ...SCHEDULE, version });
  return (
    <div class="owners" ref={reveal}>
      <h3>
        {title} <KeyName name={name} />
      </h3>
      {error && <Problem error={error} />}
      {data && !error && (
        <Table label={title} kind="cards" head={headOf(titles)}>
          {data.map((owner) => (
            <tr key={owner.kv.key}>{row(owner)}</tr>
          ))}
        </Table>
      )}
      {keys.length > shown && (
        <button type="button" class="link" onClick={() => setShown(shown + PAGE)}>
          Show more ({count(keys.length - shown)} left)
        </button>
      )}
    </div>
  );
}

/** The details follow a list that may be long. */
function reveal(element: HTMLElement | null): void {
  element?.scrollIntoView({ block: 'nearest' });
}
