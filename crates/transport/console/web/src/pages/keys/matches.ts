// The calls that find keys by a part of their names.

import type { Base64 } from '../../api/bytes';
import { call, Refused } from '../../api/client';
import type { Found, History, Search } from '../../api/messages';
import { readableBelow } from '../../api/rights';

interface Query {
  prefix: Base64;
  /** What the names contain behind the prefix. */
  text: Base64;
  onlyDeleted: boolean;
}

export const lowerAscii = (text: string) => text.replace(/[A-Z]/g, (letter) => letter.toLowerCase());

/** The matches among all keys, or else among those that the user may read. They come in batches, which may be empty. */
export async function* matches(query: Query, signal: AbortSignal): AsyncGenerator<Found[]> {
  try {
    yield* batches(query, signal);
  } catch (error) {
    if (!(error instanceof Refused && error.isForbidden)) throw error;
    yield* readableMatches(query, signal);
  }
}

/** The member looks at a bounded number of keys in a call. */
async function* batches({ prefix, text, onlyDeleted }: Query, signal: AbortSignal): AsyncGenerator<Found[]> {
  let after: Base64 | undefined;
  do {
    const reply: Search = await call('inspection/search', { prefix, text, only_deleted: onlyDeleted, after }, signal);
    yield reply.keys ?? [];
    after = reply.next;
  } while (after !== undefined);
}

async function* readableMatches({ prefix, text, onlyDeleted }: Query, signal: AbortSignal): AsyncGenerator<Found[]> {
  const wanted = lowerAscii(atob(text));
  const searched = (key: Base64) => lowerAscii(atob(key).slice(atob(prefix).length));
  const isMatch = (key: Base64) => searched(key).includes(wanted);
  for (const { name, isPrefix } of await readableBelow(prefix)) {
    if (isPrefix) {
      // The member searches only behind this prefix, and a match may begin in it: it is asked for the part that must lie behind.
      let within = wanted.length;
      while (!isMatch(name) && !searched(name).endsWith(wanted.slice(0, within))) within -= 1;
      for await (const batch of batches({ prefix: name, text: btoa(wanted.slice(within)), onlyDeleted }, signal)) {
        yield batch.filter(({ key }) => isMatch(key));
      }
    } else if (isMatch(name)) {
      const last = await lastEvent(name);
      if (last && (last === 'DELETE' || !onlyDeleted)) yield [{ key: name, deleted: last === 'DELETE' }];
    }
  }
}

/** What has last happened to a key; undefined if nothing is known of it. */
export async function lastEvent(key: Base64): Promise<'PUT' | 'DELETE' | undefined> {
  const [event] = (await call<History>('inspection/history', { key, limit: 1, keys_only: true })).versions ?? [];
  return event && (event.type ?? 'PUT');
}
