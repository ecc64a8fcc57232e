// The keys with some text in their names, deleted ones too.

import { useState } from 'preact/hooks';
import { type Base64, keyOf, keyText } from '../../api/bytes';
import { useRead } from '../../api/hooks';
import type { Found } from '../../api/messages';
import { useReadScope } from '../../api/rights';
import { Escapes } from '../../parts/name';
import { Problem } from '../../parts/notes';
import { things } from '../../parts/text';
import { lowerAscii, matches } from './matches';

const PAGE = 100;
/** A page of longer names has fewer of them. */
const NAME_BYTES = 40_000;
/** A search may walk all keys, so it waits for a pause in the typing. */
const PAUSE_MS = 150;
/** Characters of a long name that are shown on each side of the match. */
const AROUND = 80;

interface Props {
  prefix: Base64;
  text: string;
  onlyDeleted: boolean;
  /** Changes when keys have come or gone. */
  round: number;
  chosen: Base64 | undefined;
  linkOf: (key: Base64) => string;
}

/** Needs a new `key` for each query. */
export function KeySearch({ round, chosen, linkOf, prefix, text, onlyDeleted }: Props) {
  const [wanted, setWanted] = useState(PAGE);
  const [found, setFound] = useState<Found[]>([]);
  const { data, error } = useRead(
    async (signal) => {
      await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
      let keys: Found[] = [];
      let hasMore = false;
      for await (const batch of matches({ prefix, text: keyOf(text), onlyDeleted }, signal)) {
        keys = [...keys, ...batch];
        if (keys.length > found.length) setFound(keys.slice(0, wanted));
        hasMore = keys.length > wanted || keys.reduce((sum, { key }) => sum + key.length, 0) > wanted * NAME_BYTES;
        if (hasMore) break;
      }
      setFound(keys.slice(0, wanted));
      return { hasMore };
    },
    [wanted, round],
  );
  const scope = useReadScope();
  const noMatch = onlyDeleted ? `No deleted keys${scope} match. Compaction removes them from the history.` : `No keys${scope} match.`;
  const move = (event: KeyboardEvent) => {
    const item = (event.target as Element).closest('li');
    const next = { ArrowDown: item?.nextElementSibling, ArrowUp: item?.previousElementSibling }[event.key];
    if (!next) return;
    event.preventDefault();
    next.querySelector('a')?.focus();
  };
  return (
    <div class="found">
      {error && <Problem error={error} />}
      <ul aria-label="Search results" onKeyDown={move}>
        {found.map(({ key, deleted }) => (
          <li key={key}>
            <a href={linkOf(key)} aria-current={key === chosen ? 'true' : undefined}>
              <Match name={keyText(key)} text={keyText(keyOf(text))} /> {deleted && <span class="tag bad">deleted</span>}
            </a>
          </li>
        ))}
      </ul>
      <p class="dim" role="status">
        {!data ? !error && 'Searching…' : found.length === 0 ? noMatch : `${data.hasMore ? 'The first ' : ''}${things(found.length, 'key')}`}
      </p>
      {data?.hasMore && (
        <button type="button" onClick={() => setWanted(2 * wanted)}>
          Show more
        </button>
      )}
    </div>
  );
}

function Match({ name, text }: { name: string; text: string }) {
  const at = lowerAscii(name).indexOf(lowerAscii(text));
  const [start, end] = at < 0 ? [0, 0] : [at, at + text.length];
  return (
    <span class="key">
      <Escapes text={start > AROUND ? `…${name.slice(start - AROUND, start)}` : name.slice(0, start)} />
      <mark>
        <Escapes text={name.slice(start, end)} />
      </mark>
      <Escapes text={name.length > end + AROUND ? `${name.slice(end, end + AROUND)}…` : name.slice(end)} />
    </span>
  );
}
