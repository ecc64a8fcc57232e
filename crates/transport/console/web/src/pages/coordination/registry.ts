// Registered services. An instance is a key `SERVICE/ID` whose value is JSON with an `Addr`.

import { type Base64, fromText, prefixRange, textOf, toBytes } from '../../api/bytes';
import { callBounded } from '../../api/client';
import type { KeyValue, Range } from '../../api/messages';

/** A scan ends after so many keys, or characters of keys and values. */
const KEYS_MAX = 10_000;
const LENGTH_MAX = 4 << 20;
/** The member builds a whole response even if the browser drops it, so the first one is small. */
const FIRST_PAGE_KEYS = 32;
const PAGE_KEYS = 1000;

export interface Instance {
  service: Base64;
  address: string;
  /** JSON; empty if there is none. */
  metadata: string;
  kv: KeyValue;
}

/** The ID of an instance has no slash, unless it is the address. */
export function instanceOf(kv: KeyValue): Instance | undefined {
  if (!/addr"/i.test(atob(kv.value ?? ''))) return undefined;
  let fields: Record<string, unknown>;
  try {
    fields = JSON.parse(textOf(toBytes(kv.value ?? '')) ?? '') as Record<string, unknown>;
  } catch {
    return undefined;
  }
  const [address, metadata] = [fields['Addr'] ?? fields['addr'], fields['Metadata'] ?? fields['metadata'] ?? null];
  if (typeof address !== 'string' || address === '') return undefined;
  const [key, id] = [atob(kv.key), atob(fromText(`/${address}`))];
  const end = key.endsWith(id) ? key.length - id.length : key.lastIndexOf('/');
  return end < 0 ? undefined : { service: btoa(key.slice(0, end)), address, metadata: metadata === null ? '' : JSON.stringify(metadata), kv };
}

/** The instances among the first keys under a prefix, and whether there are more keys. */
export async function scan(prefix: Base64, signal: AbortSignal): Promise<{ instances: Instance[]; isCut: boolean }> {
  const request = { ...prefixRange(prefix), serializable: true, limit: FIRST_PAGE_KEYS };
  const instances: Instance[] = [];
  for (let keys = 0, length = 0; keys < KEYS_MAX && length < LENGTH_MAX; ) {
    const page = await callBounded<Range>('kv/range', request, LENGTH_MAX, signal);
    if (!page && request.limit === 1) break;
    request.limit = page ? Math.min(4 * request.limit, PAGE_KEYS) : Math.ceil(request.limit / 8);
    for (const kv of page?.kvs ?? []) {
      const instance = instanceOf(kv);
      // A prefix that ends inside the ID covers only some instances of the service.
      if (instance && atob(prefix).length <= atob(instance.service).length + 1) instances.push(instance);
      [keys, length] = [keys + 1, length + kv.key.length + (kv.value?.length ?? 0)];
      request.key = btoa(`${atob(kv.key)}\0`);
    }
    if (page && !page.more) return { instances, isCut: false };
  }
  return { instances, isCut: true };
}
