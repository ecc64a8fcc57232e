// Changes as they happen.

import { useEffect, useMemo, useRef, useState } from 'preact/hooks';
import { keyOf, keyText, prefixRange } from '../api/bytes';
import { Refused, watch } from '../api/client';
import type { Event, WatchReply } from '../api/messages';
import { go, linkTo } from '../location';
import { Differences } from '../parts/differences';
import { KeyName, Text } from '../parts/name';
import { Nothing, Problem } from '../parts/notes';
import { ReadablePrefixes } from '../parts/readable-prefixes';
import { useSecrets } from '../parts/secrets';
import { Time } from '../parts/stamp';
import { summary } from '../values/recognize';

interface Seen {
  id: number;
  at: Date;
  event: Event;
}

/** Events that are kept; older ones are forgotten. */
const KEPT = 1000;
/** The keys and values of those events, in base64. */
const KEPT_BYTES = 32_000_000;
/** The page is drawn this often while events come. */
const REDRAW_MS = 200;

/**
 * The revision at which the next watch starts if the stream breaks after this reply. While a watch catches up, the header is ahead of the
 * events, so it only counts for the first watch, which starts "now" (0).
 */
function resumeRevision(start: bigint, { header, events }: WatchReply): bigint {
  const last = events?.at(-1)?.kv.mod_revision ?? (start === 0n ? header?.revision : undefined);
  return last === undefined ? start : BigInt(last) + 1n;
}

/** The first events that fit into memory; at least one. */
function fitting(events: Seen[]): Seen[] {
  let bytes = 0;
  return events.slice(0, KEPT).filter(({ event: { kv, prev_kv } }, at) => {
    bytes += 2 * kv.key.length + (kv.value?.length ?? 0) + (prev_kv?.value?.length ?? 0);
    return at === 0 || bytes <= KEPT_BYTES;
  });
}

export function Watch({ query }: { query: URLSearchParams }) {
  const prefix = query.get('prefix') ?? '';
  // The watch begins again only when the typing is done.
  const [typed, setTyped] = useState(prefix);
  useEffect(() => setTyped(prefix), [prefix]);
  const [filter, setFilter] = useState('');
  const [kind, setKind] = useState('');
  const [isPaused, setPaused] = useState(false);
  const [shown, setShown] = useState<Seen[]>([]);
  const [error, setError] = useState<Error>();
  const [isWatching, setWatching] = useState(false);
  /** The compaction that removed events before they were received. */
  const [gap, setGap] = useState<string>();
  const [isCut, setCut] = useState(false);
  const seen = useRef<Seen[]>([]);
  const nextId = useRef(0);

  useEffect(() => {
    const stop = new AbortController();
    let revision = 0n;
    seen.current = [];
    setShown([]);
    setWatching(false);
    setCut(false);
    setGap(undefined);
    const follow = async () => {
      while (!stop.signal.aborted) {
        let wasCreated = false;
        try {
          const request = { ...prefixRange(keyOf(prefix)), prev_kv: true, start_revision: revision.toString() };
          await watch(request, stop.signal, (reply) => {
            if (reply.canceled && reply.compact_revision) {
              revision = BigInt(reply.compact_revision);
              setGap(reply.compact_revision);
              throw new Refused('The watched revision has been compacted.', 14);
            }
            if (reply.canceled) throw new Refused(reply.cancel_reason ?? 'The member canceled the watch.', 1);
            setError(undefined);
            setWatching(true);
            wasCreated = true;
            revision = resumeRevision(revision, reply);
            const events = (reply.events ?? []).map((event) => {
              nextId.current += 1;
              return { id: nextId.current, at: new Date(), event };
            });
            const all = [...events.reverse(), ...seen.current];
            seen.current = fitting(all);
            if (seen.current.length < all.length) setCut(true);
          });
        } catch (failure) {
          if (stop.signal.aborted) return;
          // A stream that breaks is resumed silently. If that fails too, the error is shown.
          const isTransient = wasCreated && (!(failure instanceof Refused) || failure.isUnavailable);
          if (!isTransient) setError(failure as Error);
        }
        await new Promise((resolve) => setTimeout(resolve, 1000));
      }
    };
    void follow();
    return () => stop.abort();
  }, [prefix]);

  useEffect(() => {
    if (isPaused) return undefined;
    const draw = () => setShown((before) => (before === seen.current ? before : seen.current));
    draw();
    const timer = setInterval(draw, REDRAW_MS);
    return () => clearInterval(timer);
  }, [isPaused, prefix]);

  const wanted = shown.filter(({ event }) => {
    const isDelete = event.type === 'DELETE';
    if (kind !== '' && isDelete !== (kind === 'deletes')) return false;
    return filter === '' || `${keyText(event.kv.key)} ${summary(event.kv.key, event.kv.value ?? '', 2000)}`.includes(filter);
  });
  return (
    <>
      <div class="title">
        <h1>Watch</h1>
        <div class="bar">
          <input
            type="search"
            aria-label="Key prefix"
            placeholder="Key prefix…"
            value={typed}
            onInput={(event) => setTyped(event.currentTarget.value)}
            onChange={(event) => go('watch', { prefix: event.currentTarget.value })}
          />
          <input
            aria-label="Key or value contains"
            placeholder="Key or value contains…"
            value={filter}
            onInput={(event) => setFilter(event.currentTarget.value)}
          />
          <select aria-label="Event type" value={kind} onChange={(event) => setKind(event.currentTarget.value)}>
            <option value="">All events</option>
            <option value="puts">Puts</option>
            <option value="deletes">Deletes</option>
          </select>
          <button type="button" aria-pressed={isPaused} onClick={() => setPaused(!isPaused)}>
            {isPaused ? 'Resume' : 'Pause'}
          </button>
          <button
            type="button"
            onClick={() => {
              seen.current = [];
              setGap(undefined);
              setCut(false);
              setShown([]);
            }}
          >
            Clear
          </button>
        </div>
      </div>
      {error && <Problem error={error} />}
      {error && <ReadablePrefixes page="watch" error={error} />}
      {gap && (
        <p class="notice warn" role="status">
          Events before revision {gap} may be missing: they were compacted before the watch received them.
        </p>
      )}
      {isWatching && wanted.length === 0 && <Nothing>{shown.length > 0 ? 'No events match the filter.' : 'Waiting for events…'}</Nothing>}
      <ol class="events" aria-live="off">
        {wanted.map((one) => (
          <Change key={one.id} seen={one} />
        ))}
      </ol>
      {isCut && <p class="dim">Older events are not kept.</p>}
    </>
  );
}

function Change({ seen: { at, event } }: { seen: Seen }) {
  const [isOpen, setOpen] = useState(false);
  const isDelete = event.type === 'DELETE';
  const secrets = useSecrets();
  const name = useMemo(() => <KeyName name={event.kv.key} />, [event]);
  const line = useMemo(() => summary(event.kv.key, event.kv.value ?? ''), [event]);
  return (
    <li>
      <button type="button" class="quiet" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
        <Time date={at} />
        <span class={isDelete ? 'tag bad' : 'tag good'}>{isDelete ? 'delete' : 'put'}</span>
        {name}
        <span class="dim">
          <Text text={line} />
        </span>
      </button>
      {isOpen && (
        <>
          <p>
            Revision {event.kv.mod_revision} · <a href={linkTo('keys', { key: keyText(event.kv.key) })}>Open the key</a>
          </p>
          <Differences name={event.kv.key} before={event.prev_kv?.value} after={event.kv.value} secrets={secrets} />
        </>
      )}
    </li>
  );
}
