// A new key, and the deletion of all keys below a prefix.

import { useState } from 'preact/hooks';
import { type Base64, fromText, keyOf, keyText, prefixRange } from '../../api/bytes';
import { call } from '../../api/client';
import { useRead } from '../../api/hooks';
import { number, type Range, type Txn } from '../../api/messages';
import { Question } from '../../parts/dialog';
import { Problem } from '../../parts/notes';
import { count, things } from '../../parts/text';
import { putUnchanged } from './detail';

export function NewKey({ beginning, onClose }: { beginning: string; onClose: (made?: Base64) => void }) {
  const [name, setName] = useState(beginning);
  const [value, setValue] = useState('');
  const [made, setMade] = useState<Base64>();
  return (
    <Question
      title="New key"
      action="Create"
      isReady={name !== ''}
      onConfirm={async () => {
        const key = keyOf(name);
        if (await putUnchanged(key, fromText(value), undefined, '0')) throw new Error('This key exists already.');
        setMade(key);
        onClose(key);
      }}
      onClose={() => made === undefined && onClose()}
    >
      <label>
        Key
        <input class="key" value={name} onInput={(event) => setName(event.currentTarget.value)} autofocus />
      </label>
      <label>
        Value
        <textarea rows={8} spellcheck={false} value={value} onInput={(event) => setValue(event.currentTarget.value)} />
      </label>
    </Question>
  );
}

const PREVIEW = 12;

/** Deletes what the preview has shown, and nothing that has changed since. */
export function DeletePrefix({ prefix, onClose }: { prefix: Base64; onClose: (isDone: boolean) => void }) {
  const range = prefixRange(prefix);
  const { data, error } = useRead((signal) => call<Range>('kv/range', { ...range, keys_only: true, limit: PREVIEW }, signal), [prefix]);
  const [isDone, setDone] = useState(false);
  const total = number(data?.count);
  return (
    <Question
      title={`Delete ${data ? things(total, 'key') : 'keys'}?`}
      action="Delete all"
      isDangerous
      isReady={total > 0}
      onConfirm={async () => {
        const next = (BigInt(data?.header?.revision ?? 0) + 1n).toString();
        const reply = await call<Txn>('kv/txn', {
          compare: [{ ...range, target: 'MOD', result: 'LESS', mod_revision: next }],
          success: [{ request_delete_range: range }],
        });
        if (!reply.succeeded) throw new Error('Some of these keys have changed meanwhile. Look at them again.');
        setDone(true);
        onClose(true);
      }}
      onClose={() => !isDone && onClose(false)}
    >
      <p>
        All keys that begin with <span class="key">{keyText(prefix)}</span>:
      </p>
      {error && <Problem error={error} />}
      <ul class="preview key">
        {data?.kvs?.map(({ key }) => <li key={key}>{keyText(key)}</li>)}
        {total > PREVIEW && <li class="dim">and {count(total - PREVIEW)} more</li>}
      </ul>
    </Question>
  );
}
