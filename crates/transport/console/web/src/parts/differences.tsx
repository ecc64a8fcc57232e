// The lines in which two texts differ, and the fields in which two values do.

import { diffLines } from 'diff';
import { useMemo, useState } from 'preact/hooks';
import type { Base64 } from '../api/bytes';
import { useRead } from '../api/hooks';
import { changesByField, readValue } from '../values/reading';
import { MARKS_MAX, Text } from './name';
import { Problem } from './notes';
import { Hidden, type Secrets, SecretsButton } from './secrets';

/** Lines around a change that are shown. */
const CONTEXT = 3;
/** Lines that are shown at once. */
const PAGE = 2000;

interface Line {
  sign: string;
  text: string;
}

export function linesOf(before: string, after: string): Line[] {
  const parts = diffLines(before, after, { timeout: 1000 });
  if (!parts) return [{ sign: '…', text: 'The texts differ too much to be compared.' }];
  return parts.flatMap(({ value, added, removed }, at) => {
    const lines = value.replace(/\n$/, '').split('\n');
    const sign = added ? '+' : removed ? '-' : ' ';
    if (sign !== ' ' || lines.length <= 2 * CONTEXT + 1) return lines.map((text) => ({ sign, text }) as Line);
    const head = at === 0 ? [] : lines.slice(0, CONTEXT);
    const tail = at === parts.length - 1 ? [] : lines.slice(-CONTEXT);
    const left = lines.length - head.length - tail.length;
    const gap: Line = { sign: '…', text: `${left} unchanged lines` };
    return [...head.map((text): Line => ({ sign, text })), gap, ...tail.map((text): Line => ({ sign, text }))];
  });
}

const CLASSES: Record<string, string> = { '+': 'added', '-': 'removed', '~': 'changed', '…': 'dim', '=': 'dim' };

function Lines({ lines }: { lines: Line[] }) {
  const [limit, setLimit] = useState(PAGE);
  return (
    <pre class="differences" role="region" aria-label="Differences" tabIndex={0}>
      {lines.slice(0, limit).map(({ sign, text }, at) => (
        <span key={at} class={CLASSES[sign]}>
          {sign} <Text text={`${text}\n`} marks={Math.ceil(MARKS_MAX / lines.length)} />
        </span>
      ))}
      {lines.length > limit && (
        <button type="button" onClick={() => setLimit(limit + PAGE)}>
          {lines.length - limit} more
        </button>
      )}
    </pre>
  );
}

export function TextDifferences({ before, after }: { before: string; after: string }) {
  const lines = useMemo(() => linesOf(before, after), [before, after]);
  return before === after ? <p class="dim">No differences.</p> : <Lines lines={lines} />;
}

interface Props {
  name: Base64;
  /** Undefined where the key does not exist. */
  before: Base64 | undefined;
  after: Base64 | undefined;
  secrets: Secrets;
}

/** The differences between two values of a key: by field if both have fields, else by line. */
export function Differences({ name, before, after, secrets }: Props) {
  const [isByLine, setByLine] = useState(false);
  const { data, error } = useRead(
    async (signal) => {
      const options = { showsSecrets: secrets.areShown };
      const [old, next] = await Promise.all([readValue(name, before ?? '', options, signal), readValue(name, after ?? '', options, signal)]);
      const hiding = [old, next].filter(({ value, hidden }) => value !== '' && hidden.length > 0);
      if (hiding.some(({ forms, hidden }) => hidden.includes(forms[0]))) return { isHidden: true } as const;
      const fields = await changesByField(old, next, options, signal);
      return { fields, before: old.forms[0].text(), after: next.forms[0].text(), isPartlyHidden: hiding.length > 0, isMasked: old.isMasked || next.isMasked };
    },
    [name, before, after, secrets.areShown],
  );
  if (error) return <Problem error={error} />;
  if (!data) return null;
  if (data.isHidden) return <Hidden secrets={secrets} />;
  const { fields, isPartlyHidden } = data;
  return (
    <div class="value">
      <div class="bar">
        {fields &&
          [false, true].map((choice) => (
            <button type="button" aria-pressed={choice === isByLine} onClick={() => setByLine(choice)}>
              {choice ? 'By line' : 'By field'}
            </button>
          ))}
        {(isPartlyHidden || secrets.areShown) && <SecretsButton secrets={secrets} />}
        {data.isMasked && <span class="dim">Hidden fields are not compared.</span>}
      </div>
      {fields && !isByLine ? (
        <Lines lines={fields.map((line) => ({ sign: line.slice(0, 1), text: line.slice(2) }))} />
      ) : data.before === data.after && (before ?? '') !== (after ?? '') ? (
        <p class="dim">The stored bytes differ, but not in what is shown here.</p>
      ) : (
        <TextDifferences before={data.before} after={data.after} />
      )}
    </div>
  );
}
