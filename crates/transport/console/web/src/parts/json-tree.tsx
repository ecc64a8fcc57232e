// JSON as a tree whose branches can be closed.

import { useState } from 'preact/hooks';
import { isContainer, type Json, scalarText } from '../values/json';
import { kindOf } from '../values/yaml';
import { Text } from './name';

/** Levels that are open at first: all of a small document, and these of a large one. */
const OPEN_DEPTH = 3;
const SMALL_BYTES = 20_000;
/** Entries that are shown at once. */
const PAGE = 200;
/** Fewer levels are open at first if they have more entries than this. */
const OPEN_ENTRIES_MAX = 10_000;
/** Invisible characters that are highlighted in one name or value. */
const MARKS = 10;

export function JsonTree({ json, bytes }: { json: Json; bytes: number }) {
  return (
    <div class="json" tabIndex={0} role="region" aria-label="Value">
      <Branch json={json} openLevels={bytes < SMALL_BYTES ? Infinity : levelsThatFit(json)} />
    </div>
  );
}

function levelsThatFit(json: Json): number {
  const children = (one: Json) => (one.kind === 'object' ? one.entries.map(([, value]) => value) : one.kind === 'array' ? one.items : []);
  let entries = [json];
  for (let levels = 0; levels < OPEN_DEPTH; levels += 1) {
    entries = entries.flatMap((one) => children(one).slice(0, PAGE));
    if (entries.length > OPEN_ENTRIES_MAX) return levels;
  }
  return OPEN_DEPTH;
}

function Branch({ json, openLevels, name }: { json: Json; openLevels: number; name?: string }) {
  const [isOpen, setOpen] = useState(openLevels > 0);
  const [limit, setLimit] = useState(PAGE);
  const label = name !== undefined && (
    <span class="name">
      <Text text={name} marks={MARKS} />:{' '}
    </span>
  );
  if (!isContainer(json)) {
    return (
      <div>
        {label}
        <span class={json.kind === 'string' ? 'string' : kindOf(json.text)}>
          <Text text={scalarText(json)} marks={MARKS} />
        </span>
      </div>
    );
  }
  const entries: [string | undefined, Json][] = json.kind === 'object' ? json.entries : json.items.map((item) => [undefined, item]);
  const [open, close] = json.kind === 'object' ? '{}' : '[]';
  if (entries.length === 0) {
    return (
      <div>
        {label}
        {open}
        {close}
      </div>
    );
  }
  return (
    <details open={isOpen} onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>
        {label}
        {isOpen ? open : `${open} ${entries.length} ${close}`}
      </summary>
      {isOpen && (
        <>
          <div class="below">
            {entries.slice(0, limit).map(([key, item], at) => (
              <Branch key={at} json={item} openLevels={openLevels - 1} {...(key === undefined ? {} : { name: key })} />
            ))}
            {entries.length > limit && (
              <button type="button" onClick={() => setLimit(limit + 10 * PAGE)}>
                {entries.length - limit} more
              </button>
            )}
          </div>
          {close}
        </>
      )}
    </details>
  );
}
